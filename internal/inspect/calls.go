package inspect

import (
	"strings"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
)

// IsFailedCall reports whether a record is of a job's call that certainly had no effect. It waits for nothing: its job
// decides whether the call is made again.
func IsFailedCall(r ack.Record) bool {
	return strings.HasPrefix(r.Key, jobstep.CallPrefix) && (r.State == ack.Received || r.State == ack.Reserved) && !r.Unanswered
}
