package untyped

import "context"

// A Database is a once.Database. This package can't import that, because package once imports it.
type Database[Tx any] interface {
	InTx(ctx context.Context, body func(ctx context.Context, tx Tx) error) error
}

// Widen returns a database whose transactions have the interface type Wide, which Tx must implement. It returns nil for nil.
//
// The result has no other method of db, so look for telemetry and other optional interfaces in db itself.
func Widen[Wide, Tx any](db Database[Tx]) Database[Wide] {
	if db == nil {
		return nil
	}
	return &widened[Wide, Tx]{db}
}

type widened[Wide, Tx any] struct{ db Database[Tx] }

// InTx implements [Database].
func (w *widened[Wide, Tx]) InTx(ctx context.Context, body func(ctx context.Context, tx Wide) error) error {
	return w.db.InTx(ctx, func(ctx context.Context, tx Tx) error {
		wide, _ := any(tx).(Wide) // a nil interface stays nil
		return body(ctx, wide)
	})
}
