package handlertx

import "context"

// Savepoints sets the savepoint that an ORM puts around a single write, with fewer round trips than SQL text would take.
// Such savepoints must end in the reverse order of their beginnings.
type Savepoints interface {
	// Savepoint returns nil if the transaction can't take one now. Then the caller sends its own statement, to get the error.
	Savepoint() Savepoint
}

// A Savepoint is ended by a Release that succeeds, or by Rollback.
type Savepoint interface {
	// Release keeps what was written since the savepoint. It fails if one of those statements has failed.
	Release(ctx context.Context) error
	// Rollback undoes what was written since the savepoint.
	Rollback(ctx context.Context) error
}

// A SavepointCarrier gives the transaction that embeds it [Savepoints], and no exported method.
type SavepointCarrier struct{ savepoints Savepoints }

// CarrySavepoints returns the carrier of s.
func CarrySavepoints(s Savepoints) SavepointCarrier { return SavepointCarrier{s} }

func (c SavepointCarrier) carriedSavepoints() Savepoints { return c.savepoints }

// SavepointsOf returns what a transaction carries, or nil.
func SavepointsOf(tx interface{ carriedSavepoints() Savepoints }) Savepoints {
	return tx.carriedSavepoints()
}
