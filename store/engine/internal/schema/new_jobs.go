package schema

import (
	"cmp"
	"math"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A NewJobRow asks for a job. Other programs insert it by SQL, in their own transactions, and the triggers of the SQL backends check it
// and set its number and its times. On other backends, only an import writes such rows.
//
// A row never changes, and its number is not used again.
type NewJobRow struct {
	Number int64

	Kind    string
	Payload string
	ID      string // empty if the job gets a random one

	Priority  int
	OrderKey  string
	UniqueKey string
	LimitKey  string

	Tenant     string // empty is the default
	EventStore string // likewise

	Cause       string
	Traceparent string
	Tracestate  string

	DataSubject string // in plain text, or the text of a label
	Meta        string // a query string, as the caller has written it

	InsertedAt time.Time
	DueAt      time.Time // zero is at once
}

// The table of new jobs, and its query.
var (
	NewJobTable = table.New("new_jobs", func(r *NewJobRow) []table.Column {
		return []table.Column{
			table.Key("number", &r.Number),
			table.Required("kind", &r.Kind).Max(idBytes),
			table.Required("payload", &r.Payload).Max(occurrence.MaxPayloadBytes),
			table.Optional("id", &r.ID).Max(idBytes),
			table.Optional("priority", &r.Priority),
			table.Optional("order_key", &r.OrderKey).Max(idBytes),
			table.Optional("unique_key", &r.UniqueKey).Max(idBytes),
			table.Optional("limit_key", &r.LimitKey).Max(idBytes),
			table.Optional("tenant", &r.Tenant).Max(idBytes),
			table.Optional("event_store", &r.EventStore).Max(idBytes),
			table.Optional("cause", &r.Cause).Max(8 << 10),
			table.Optional("traceparent", &r.Traceparent).Max(countersign.MaxTraceBytes),
			table.Optional("tracestate", &r.Tracestate).Max(countersign.MaxTraceBytes),
			table.Optional("inserted_at", &r.InsertedAt),
			table.Optional("due_at", &r.DueAt),
			table.Optional("data_subject", &r.DataSubject).Max(idBytes),
			table.Optional("meta", &r.Meta),
		}
	})

	// NewJobsAfter finds rows in the order in which they become jobs. Begin with [BeforeNewJobs].
	NewJobsAfter = table.NewQuery(NewJobTable, "", "number")
)

// BeforeNewJobs returns a row that is before all others.
func BeforeNewJobs() NewJobRow { return NewJobRow{Number: math.MinInt64} }

// Scope returns the queue of the row's job.
func (r NewJobRow) Scope() countersign.Scope {
	usual := countersign.DefaultScope()
	return countersign.Scope{EventStore: cmp.Or(r.EventStore, usual.EventStore), Namespace: cmp.Or(r.Tenant, usual.Namespace)}
}

// Record returns the job that the row asks for. Its id is empty if the row has none.
func (r NewJobRow) Record() occurrence.Record {
	return occurrence.Record{
		Trigger: r.Kind, IdempotencyID: r.ID, Payload: []byte(r.Payload), NotBefore: r.DueAt,
		Priority: r.Priority, OrderKey: r.OrderKey, UniqueKey: r.UniqueKey, LimitKey: r.LimitKey, DataSubject: r.DataSubject,
	}
}

// Label returns that of the row's job.
func (r NewJobRow) Label() datasubject.Label { return datasubject.Label{}.Named(r.DataSubject) }
