package handlertx

import "context"

// A bodyContext ends with the context of the caller who has begun a transaction, and has the values that the driver has added.
type bodyContext struct {
	context.Context
	ofDriver context.Context
	database any
}

// Enter returns the context for the body of a transaction. ofDriver is the one that the driver has made of the caller's, which may
// never end. database is a pointer that identifies the database.
func Enter(ofCaller, ofDriver context.Context, database any) context.Context {
	return &bodyContext{Context: ofCaller, ofDriver: context.WithoutCancel(ofDriver), database: database}
}

// IsInside reports whether ctx is that of a transaction's body on the database.
func IsInside(ctx context.Context, database any) bool {
	return ctx != nil && ctx.Value(database) != nil
}

// Value implements [context.Context].
func (c *bodyContext) Value(key any) any {
	if key == c.database {
		return true
	}
	if value := c.ofDriver.Value(key); value != nil {
		return value
	}
	return c.Context.Value(key) // package context finds the cause of the end in this way
}
