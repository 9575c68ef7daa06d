package schema

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/repeat"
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

// newJobKeyDigits is the length of both halves of a key's id.
const newJobKeyDigits = 16

// Key returns the name of the row for operators, which its dead letter keeps. It has the number, which leads to the row, and a hash,
// because an import brings letters with numbers that the store gives again. No separator is between them, so that no search takes the
// number for somebody's id.
//
// Each row has a key of its own, because two tenants can use the same id, and an erasure takes all letters of a key.
func (r NewJobRow) Key() string {
	sum := digest.Of(r.InsertedAt.UTC().Format(time.RFC3339Nano), r.EventStore, r.Tenant, r.Kind, r.ID)
	return fmt.Sprintf("%s%0*x%s", deadletter.NewJobsPrefix, newJobKeyDigits, uint64(r.Number), sum[:newJobKeyDigits])
}

// NumberOfNewJob returns the number in a result of [NewJobRow.Key].
func NumberOfNewJob(key string) (number int64, isKey bool) {
	id, hasPrefix := strings.CutPrefix(key, deadletter.NewJobsPrefix)
	if !hasPrefix || len(id) != 2*newJobKeyDigits {
		return 0, false
	}
	both, err := hex.DecodeString(id)
	if err != nil {
		return 0, false
	}
	return int64(binary.BigEndian.Uint64(both)), true
}

// Letter returns the dead letter of a row that can't become a job. Its subject is the kind, its body is the payload, and its headers
// are the other columns.
func (r NewJobRow) Letter(refusal error) deadletter.Letter {
	key := r.Key()
	origin := deadletter.Origin{
		Key:         key,
		MessageID:   cmp.Or(nameOrNothing(r.ID), strings.TrimPrefix(key, deadletter.NewJobsPrefix)),
		OrderKey:    nameOrNothing(r.OrderKey),
		Delivery:    strconv.FormatInt(r.Number, 10),
		Reason:      repeat.ErrorText(refusal.Error(), ack.MaxReasonBytes),
		PublishedAt: r.InsertedAt,
		Handler:     deadletter.NewJobs,
	}
	return deadletter.Letter{Origin: origin, Label: r.Label(), Content: deadletter.Content{Subject: r.Kind, Headers: r.headers(), Body: []byte(r.Payload)}}
}

// NewJobOfLetter returns the row that a letter was made of, without its number.
func NewJobOfLetter(o deadletter.Origin, c deadletter.Content) NewJobRow {
	values := map[string]string{}
	for _, h := range c.Headers {
		values[h.Name] = string(h.Value)
	}
	r := NewJobRow{
		Kind: c.Subject, Payload: string(c.Body), ID: values["id"], Tenant: values["tenant"], EventStore: values["event_store"],
		OrderKey: values["order_key"], UniqueKey: values["unique_key"], LimitKey: values["limit_key"],
		Cause: values["cause"], Traceparent: values["traceparent"], Tracestate: values["tracestate"], InsertedAt: o.PublishedAt,
		DataSubject: values["data_subject"], Meta: values["meta"],
	}
	r.Priority, _ = strconv.Atoi(values["priority"]) // both are zero without their header
	r.DueAt, _ = time.Parse(time.RFC3339Nano, values["run_at"])
	return r
}

func (r NewJobRow) headers() (all []deadletter.Header) {
	add := func(name, value string) {
		if value != "" {
			all = append(all, deadletter.Header{Name: name, Value: []byte(value)})
		}
	}
	add("id", r.ID)
	add("tenant", r.Tenant)
	add("event_store", r.EventStore)
	add("order_key", r.OrderKey)
	add("unique_key", r.UniqueKey)
	add("limit_key", r.LimitKey)
	add("cause", r.Cause)
	add("data_subject", r.Label().Text())
	add("meta", meta.Query(meta.ParseQuery(context.Background(), r.Meta, nil))) // without what is too long
	add("traceparent", r.Traceparent)
	add("tracestate", r.Tracestate)
	if r.Priority != 0 {
		add("priority", strconv.Itoa(r.Priority))
	}
	if !r.DueAt.IsZero() {
		add("run_at", r.DueAt.Format(time.RFC3339Nano))
	}
	return all
}

// nameOrNothing drops a malformed name. A row can have one if its writer has gone past the triggers.
func nameOrNothing(name string) string {
	if countersign.CheckIdentity("", name) != nil {
		return ""
	}
	return name
}
