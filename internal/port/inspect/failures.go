package inspect

import (
	"context"

	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/occurrence"
)

// A FailureReader is a [Reader] that knows the recent failures of jobs.
type FailureReader interface {
	// ReadFailures returns the recent failures of a job, the oldest first. A job that is completed, cancelled or gone has none.
	ReadFailures(ctx context.Context, job occurrence.ReadOccurrence) ([]failurelog.Failure, error)
}
