package registry

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
)

// Workers is what a server needs of a store to end the leases of workers that have disconnected. Each worker has a row, which names
// its open streams. It is safe for concurrent use, and concurrent calls share transactions. Each call can be repeated after any error.
type Workers interface {
	// Attend adds a.ID to the worker's row, in place of the streams of the same process and of those that [Workers].Leave has marked.
	// If the row has an attendance that was sent later, the error is [ErrSuperseded].
	Attend(ctx context.Context, a Attendance) error

	// Confirm keeps the rows of open streams from being deleted as abandoned. Call it every [ConfirmInterval], and for the streams
	// whose Duty has changed. It changes no row that lacks the ID by now, and creates none.
	Confirm(ctx context.Context, open []Attendance) error

	// ExpireAbsent takes a.ID out of the worker's row. If it was the last stream there, the same transaction deletes the row, and ends
	// the worker's leases as ExpireWorker does. It leaves out the queues that a worker of the same name attends under another scope.
	ExpireAbsent(ctx context.Context, a Attendance) (leases int, err error)

	// Leave is for a stream whose server stops, and ends no lease. If it is the worker's newest stream, it stays in the row until the
	// next one comes. So the end of an earlier stream can't expire a worker that relies on its leases.
	Leave(ctx context.Context, a Attendance) error

	// StopClaims keeps the attended claims of a.Process from taking jobs, at every server. It needs no ID, and ends
	// neither a stream nor a lease. It writes nothing if the row has no stream of that process.
	StopClaims(ctx context.Context, a Attendance) error

	// FindLeases returns the jobs of a scope that are claimed under a worker's name, also if their leases have ended. The worker can be
	// an embedded one.
	FindLeases(ctx context.Context, scope countersign.Scope, worker string) ([]jobhost.Lease, error)

	// WatchCancellations calls found after each look, until ctx ends. found gets the cancelled jobs of all workers in the event
	// store that were not given back yet, and whose leases would still last.
	WatchCancellations(ctx context.Context, eventStore string, found func([]CancelledJob))
}

// ConfirmInterval is how often a server calls [Workers].Confirm.
const ConfirmInterval = time.Hour

// ErrSuperseded says that an attendance has arrived after a later one of the same worker. It matches [countersign.ErrConflict].
var ErrSuperseded = fmt.Errorf("%w: a later stream has the name of this worker: give each worker a name of its own", countersign.ErrConflict)

// ErrUnattended ends an attended claim whose process has stopped, or has no stream in its worker's row. The claim has
// taken no job. The error matches [countersign.ErrRefused].
var ErrUnattended = fmt.Errorf("%w: the process of this claim has stopped, or does not attend", countersign.ErrRefused)

// An Attendance is one stream of a remote worker.
type Attendance struct {
	Scope  countersign.Scope // as in the worker's claims
	Worker string
	ID     string    // random, made by the server for each stream
	SentAt time.Time // by the worker's clock; can be zero

	// Process is the same in streams of which the worker uses only the newest. It can be empty.
	Process string

	// Duty is what the worker has claimed, for [Workers].Confirm to store. It is nil while the server does not know that.
	Duty *Duty

	// Origin is what the worker says about its process, for operators. The server limits the size of its texts.
	Origin Origin
}

// A CancelledJob was cancelled while a worker ran it.
type CancelledJob struct {
	Scope  countersign.Scope // its queue
	Worker string
	Number uint64
	ID     string
	Epoch  uint64 // of the lease that was lost
}

// AddClaim returns the duty of a remote worker that has made a claim, and whether that says anything new. known is nil
// before its first claim, and is not changed.
func AddClaim(known *Duty, scope countersign.Scope, triggers []string) (_ *Duty, isNew bool) {
	scope = cmp.Or(scope, countersign.DefaultScope())
	claimed := Duty{Kind: JobDuty, Scope: scope, Names: triggers, All: len(triggers) == 0}
	duties := []Duty{claimed}
	if known != nil {
		isUnknown := func(name string) bool {
			_, found := slices.BinarySearch(known.Names, name)
			return !found
		}
		if known.IsPartial || ((known.All || !claimed.All) && !slices.ContainsFunc(claimed.Names, isUnknown)) {
			return known, false
		}
		duties = append(duties, *known)
	}
	merged := MergeDuties(duties)[0]
	merged.IsPartial = len(merged.Names) > mostClaimedNames
	return &merged, true
}

// mostClaimedNames is the number of a worker's triggers after which [AddClaim] adds no more.
const mostClaimedNames = 1_000
