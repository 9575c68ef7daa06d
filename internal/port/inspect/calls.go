package inspect

import (
	"context"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
)

// A DoubtReader is a [Reader] that can tell which errors have put calls in doubt. Every reader of the engine is one. Its results
// leave out the calls that have no stored error, as after a crash.
type DoubtReader interface {
	// ReadErrorsOfCalls returns the errors of some calls, by their keys. It leaves out those whose jobs are in none of the scopes.
	ReadErrorsOfCalls(ctx context.Context, scopes []countersign.Scope, calls []ack.Record) (map[string]string, error)

	// ReadDoubts returns the errors of the calls of some jobs, by the keys of the calls.
	ReadDoubts(ctx context.Context, jobs []occurrence.ReadOccurrence) (map[string]string, error)
}

// IsFailedCall reports whether a record is of a job's call that certainly had no effect. It waits for nothing: its job decides whether
// the call is made again.
func IsFailedCall(r ack.Record) bool {
	return strings.HasPrefix(r.Key, jobstep.CallPrefix) && (r.State == ack.Received || r.State == ack.Reserved) && !r.Unanswered
}
