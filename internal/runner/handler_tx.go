package runner

import (
	"context"

	"github.com/countersign/countersign/internal/port"
)

// ForHandler sets the mark [port.Marks].ForHandler.
func ForHandler(ctx context.Context) context.Context {
	return port.Mark(ctx, func(m *port.Marks) { m.ForHandler = true })
}

// IsForHandler reports whether the context has the mark of [ForHandler].
func IsForHandler(ctx context.Context) bool { return port.MarksOf(ctx).ForHandler }

// InLeasedTx runs a transaction of a runner that holds a lease, with the mark [port.Marks].IsLeased. The context of
// body lacks the mark: no lease protects a transaction that a handler begins on another store.
func InLeasedTx[T any](
	ctx context.Context,
	inTx func(ctx context.Context, body func(ctx context.Context, tx T) error) error,
	body func(ctx context.Context, tx T) error,
) error {
	leased := port.Mark(ctx, func(m *port.Marks) { m.IsLeased = true })
	return inTx(leased, func(ctx context.Context, tx T) error {
		return body(port.Mark(ctx, func(m *port.Marks) { m.IsLeased = false }), tx)
	})
}
