package runner

import (
	"context"

	"github.com/countersign/countersign/internal/handlertx"
)

// ForHandler sets [handlertx.Caller].IsHandler.
func ForHandler(ctx context.Context) context.Context {
	return handlertx.WithCaller(ctx, func(c *handlertx.Caller) { c.IsHandler = true })
}

// IsForHandler reports whether the context comes from [ForHandler].
func IsForHandler(ctx context.Context) bool { return handlertx.CallerOf(ctx).IsHandler }

// InLeasedTx runs a transaction of a runner that holds a lease, with [handlertx.Caller].IsLeased. The context of
// body lacks that: no lease protects a transaction that a handler begins on another store.
func InLeasedTx[T any](
	ctx context.Context,
	inTx func(ctx context.Context, body func(ctx context.Context, tx T) error) error,
	body func(ctx context.Context, tx T) error,
) error {
	leased := handlertx.WithCaller(ctx, func(c *handlertx.Caller) { c.IsLeased = true })
	return inTx(leased, func(ctx context.Context, tx T) error {
		return body(handlertx.WithCaller(ctx, func(c *handlertx.Caller) { c.IsLeased = false }), tx)
	})
}
