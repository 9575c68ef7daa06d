package facade

import (
	"context"

	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/occurrence"
)

// SetbackOf returns why a job is released with this context, if not because its handler has asked for that. failure is valid UTF-8,
// and is cut as the store would cut it.
func SetbackOf(ctx context.Context) (failure string, isInDoubt bool) {
	setback := port.MarksOf(ctx).Setback
	return repeat.ErrorText(setback.Error, occurrence.MaxErrorBytes), setback.Wait == jobwait.InDoubt
}

// WithSetback returns the context with which a server releases a job, for the results of its client's [SetbackOf].
func WithSetback(ctx context.Context, failure string, isInDoubt bool) context.Context {
	var setback jobwait.Setback
	switch {
	case isInDoubt:
		setback.Wait = jobwait.InDoubt
	case failure != "":
		setback = jobwait.Setback{Wait: jobwait.Retrying, Error: failure}
	default:
		return ctx
	}
	return port.Mark(ctx, func(m *port.Marks) { m.Setback = setback })
}

// IsOutage reports whether a job is released with this context because a store was unavailable before its function could begin.
func IsOutage(ctx context.Context) bool { return port.MarksOf(ctx).Setback.IsOutage }

// WithOutage adds the result of a client's [IsOutage] to a context of [WithSetback].
func WithOutage(ctx context.Context, isOutage bool) context.Context {
	if !isOutage {
		return ctx
	}
	return port.Mark(ctx, func(m *port.Marks) { m.Setback.IsOutage = true })
}
