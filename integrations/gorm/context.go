package csgorm

import "context"

// A steadyContext answers Done and Err without asking its parent, until that has ended. database/sql calls them from a goroutine
// that can outlive the rows. A *gin.Context would read its field Request there, which is replaced when the handler returns.
type steadyContext struct {
	context.Context
	done <-chan struct{}
}

func steady(ctx context.Context) context.Context { return steadyContext{ctx, ctx.Done()} }

func (c steadyContext) Done() <-chan struct{} { return c.done }

func (c steadyContext) Err() error {
	select {
	case <-c.done:
		return c.Context.Err()
	default:
		return nil
	}
}
