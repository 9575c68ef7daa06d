package inspect

import (
	"context"

	"github.com/countersign/countersign/occurrence"
)

// An OrderReader is a [Reader] that can tell what holds an order key. Every reader of the engine is one.
type OrderReader interface {
	// FindJobAhead returns the job that must end before another one with its order key can begin. Its reads don't grow with the jobs
	// that have the key.
	FindJobAhead(ctx context.Context, job occurrence.ReadOccurrence) (ahead occurrence.Occurrence, found bool, err error)
}
