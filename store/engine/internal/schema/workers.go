package schema

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
)

// WorkersPrefix begins the names of the properties that belong to remote workers and to processes. Exports leave them out.
const WorkersPrefix = "workers/"

// WorkerRowLife is how long the row of a remote worker is kept after it was written last. A server confirms the rows of its open
// streams many times in this period, so older rows are those of servers that have stopped.
const WorkerRowLife = 24 * time.Hour

// A Worker is the row of a remote worker, or of a [Process]. Its JSON is stored as a property, so it needs no migration and every backend has it.
//
// The worker's next call can go to another server, so all that decides about it is here. A random id names a stream, since a counter
// would begin again after the row was deleted. The suspects count only as far as their own rows confirm them, so settling a job need
// not touch this row.
type Worker struct {
	EventStore  string    `json:"event_store"`
	Application bool      `json:"application,omitzero"`
	Namespace   string    `json:"namespace,omitzero"`
	Name        string    `json:"worker"`
	SeenAt      time.Time `json:"seen_at"` // when the row was written last, by the store's clock

	// These are about the worker's newest stream, and are zero if it has never had one.
	Stream string    `json:"stream,omitzero"`
	SentAt time.Time `json:"sent_at,omitzero"` // by the worker's clock
	Since  time.Time `json:"since,omitzero"`   // by the store's clock

	// Streams has the streams that may be open, from the oldest to the newest.
	Streams []WorkerStream `json:"streams,omitzero"`

	Isolation Isolation `json:"isolation,omitzero"` // only claims change it

	Process *Process `json:"process,omitzero"` // nil in the row of a remote worker
}

// A WorkerStream keeps the leases of its worker from ending early. Several processes can have streams under one name.
type WorkerStream struct {
	ID         string    `json:"id,omitzero"`      // empty for the one that stands for all streams without room in the row
	Process    string    `json:"process,omitzero"` // as the worker has sent it
	SeenAt     time.Time `json:"seen_at"`          // when its server has stored or confirmed it last
	HasLeft    bool      `json:"left,omitzero"`    // its server has stopped
	HasStopped bool      `json:"stopped,omitzero"` // its process claims no more
	Duty       *Duty     `json:"duty,omitzero"`    // what its worker claims; nil if that is unknown
	Origin     Origin    `json:"origin,omitzero"`  // zero in the same case, and if the worker has sent none
}

// An Origin is the stored form of a registry.Origin.
type Origin struct {
	Program string `json:"program,omitzero"`
	Host    string `json:"host,omitzero"`
	PID     int    `json:"pid,omitzero"`
	Version string `json:"version,omitzero"`
	Library string `json:"library,omitzero"`
}

// IsClaiming reports whether a process of the worker can still be waiting for the reply to a claim. A stream whose
// server has stopped counts, because its worker goes on. If the row had no room for all streams, it can't rule an
// unknown process out.
func (w Worker) IsClaiming(process string) bool {
	if i := slices.IndexFunc(w.Streams, func(s WorkerStream) bool { return s.Process == process }); i >= 0 {
		return !w.Streams[i].HasStopped
	}
	return slices.ContainsFunc(w.Streams, func(s WorkerStream) bool { return s.ID == "" })
}

// Seen returns the row with the names of its worker, for a write at this time.
func (w Worker) Seen(scope countersign.Scope, name string, now time.Time) Worker {
	w.EventStore = scope.EventStore
	w.Application = scope.Application
	w.Namespace = scope.Namespace
	w.Name = name
	w.SeenAt = now.UTC()
	return w
}

// Scope returns the scope of the worker's claims.
func (w Worker) Scope() countersign.Scope {
	return countersign.Scope{EventStore: w.EventStore, Application: w.Application, Namespace: w.Namespace}
}

// IsAbandoned reports whether the row can be deleted.
func (w Worker) IsAbandoned(now time.Time) bool { return now.Sub(w.SeenAt) > WorkerRowLife }

// WorkersPrefixOf begins the names of the properties of the workers that have exactly this scope.
func WorkersPrefixOf(scope countersign.Scope) string {
	return WorkersPrefix + digest.Of("countersign/worker-scope/v1", scope.EventStore, strconv.FormatBool(scope.Application), scope.Namespace) + "/"
}

// WorkerProperty names the row of a worker. The names themselves would be too long for a key.
func WorkerProperty(scope countersign.Scope, worker string) string {
	return WorkersPrefixOf(scope) + digest.Of("countersign/worker/v1", worker)
}

// IsWorkerProperty reports whether a property with this name is the row of a worker.
func IsWorkerProperty(name string) bool { return strings.HasPrefix(name, WorkersPrefix) }

// Row returns the property of a worker.
func (w Worker) Row() PropertyRow {
	value, _ := json.Marshal(w) // texts and checked times can always be encoded
	return PropertyRow{Name: WorkerProperty(w.Scope(), w.Name), Value: string(value)}
}

// DecodeWorker reads the value of a worker's property. A damaged one is the zero Worker, which has no stream and is abandoned.
func DecodeWorker(value string) Worker {
	var w Worker
	if json.Unmarshal([]byte(value), &w) != nil {
		return Worker{}
	}
	return w
}
