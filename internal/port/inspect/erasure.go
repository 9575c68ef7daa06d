package inspect

import (
	"context"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// An ErasureReader is a [Reader] with the reads for the plan of an erasure.
type ErasureReader interface {
	// ScanNames is [Reader.Scan]. It returns the jobs apart from the other records, with their queues.
	ScanNames(ctx context.Context, scopes []countersign.Scope, id string) (jobs []occurrence.ReadOccurrence, others []countersign.Subject, err error)

	// ReadErasable returns those of these jobs that exist.
	ReadErasable(ctx context.Context, jobs []occurrence.ReadOccurrence) ([]ErasableJob, error)

	// ScanSent reads the times of all messages of relay.Send, and visits those that are wanted.
	ScanSent(ctx context.Context, isWanted func(committed time.Time) bool, visit func(SentMessage)) error

	// ScanSteps reads the names of all steps that can have a result, and returns those that have the id as a part, job by job.
	ScanSteps(ctx context.Context, id string) ([]receipt.Key, error)
}

// A SentMessage is a message of relay.Send, published or not.
type SentMessage struct {
	Owner, ID   string
	CommittedAt time.Time
	Payload     []byte
}

// An ErasableJob is a job without its payload, and with what only an erasure needs to know.
type ErasableJob struct {
	occurrence.Occurrence
	IsErased  bool      // a pruned job is not: it keeps the hash of its payload, and its effect receipts
	HeldUntil time.Time // the end of its lease, if it was cancelled while it ran and its worker has not given it back
	Schedule  string    // the id of the schedule whose tick it is, or ""
}

// ErasedText replaces the error of a partition or of a delivery, which would else look as if it had not failed.
const ErasedText = "erased"

// IsSeparator reports whether a character stands between the parts of a name.
func IsSeparator(r rune) bool { return !unicode.In(r, unicode.Letter, unicode.Number, unicode.Mark) }

// HasCaller reports whether a name is the id that package idempotency gives to a request of this caller.
func HasCaller(name, caller string) bool {
	return strings.HasPrefix(name, `"`) && strings.HasPrefix(name, strconv.Quote(caller)+" ")
}

// HasPart reports whether id is a name, or one or several whole parts of it. id must not be empty.
func HasPart(name, id string) bool {
	for from := 0; ; {
		at := strings.Index(name[from:], id)
		if at < 0 {
			return false
		}
		start := from + at
		end := start + len(id)
		before, _ := utf8.DecodeLastRuneInString(name[:start])
		after, _ := utf8.DecodeRuneInString(name[end:])
		beginsPart := start == 0 || IsSeparator(before)
		endsPart := end == len(name) || IsSeparator(after)
		if beginsPart && endsPart {
			return true
		}
		from = start + 1
	}
}
