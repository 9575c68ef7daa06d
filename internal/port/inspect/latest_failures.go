package inspect

import (
	"context"

	"github.com/countersign/countersign/occurrence"
)

// A LatestFailureReader is a [Reader] that can sort retrying jobs by their first failure.
type LatestFailureReader interface {
	// ListLatestFailures returns the retrying jobs that have begun to fail last, the latest first. It uses the triggers and the Limit of
	// the request, and compares Since and Until with the first failure. hasMore is true if there can be others.
	ListLatestFailures(ctx context.Context, req ListJobs) (jobs []occurrence.Occurrence, hasMore bool, err error)
}
