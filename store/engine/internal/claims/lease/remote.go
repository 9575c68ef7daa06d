package lease

import (
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A RemoteWorker is a worker in another process, for which a server makes one call of ClaimOccurrences. Such a call differs in three
// ways: it has a limit on bytes (bytes.go), it reads from the database which jobs its worker can take (isolation.go), and it shares
// its polls with the others that wait (package longpoll).
type RemoteWorker struct {
	maxBytes int // of the jobs that the call returns

	IsIsolated bool   // false if its name does not stand for one process
	property   string // the name of its row
	// WasRefused says that the current poll has passed over a job that another worker could take.
	WasRefused bool
}

// NewRemoteWorker returns the worker of a request, which is not isolated yet.
func NewRemoteWorker(req occurrence.ClaimOccurrences, maxBytes int) *RemoteWorker {
	return &RemoteWorker{
		maxBytes: maxBytes,
		property: schema.WorkerProperty(req.Scope, req.Worker),
	}
}
