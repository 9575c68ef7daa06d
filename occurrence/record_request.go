package occurrence

import (
	"cmp"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/guarded"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/valid"
)

// A Record describes one job to enqueue.
type Record struct {
	Trigger       string
	IdempotencyID string // your id for the job; enqueueing it again with the same Trigger (job kind) adds no job
	Payload       []byte // one JSON value that matches the job kind's schema, at most MaxPayloadBytes

	Kind      Kind      // the job's origin: Application (the default), or a process's Startup or Shutdown
	NotBefore time.Time // the earliest time at which the job can be claimed; the default is at once
	// Priority orders claims: jobs with a higher priority go first, and the default is 0. Many urgent jobs can keep all
	// others waiting.
	Priority int
	// OrderKey makes the jobs with the same kind and key run one after another, in the order of enqueueing. Each job
	// waits until the one before is completed, quarantined or cancelled. Empty means no order.
	OrderKey string

	// Delay is how long until the job can be claimed, by the store's clock. It is an alternative to NotBefore.
	Delay time.Duration `json:",omitzero"`

	// UniqueKey makes the new job a duplicate of an existing job with the same kind and key, while the existing job
	// waits for its first attempt. The result then has the id of the existing job, which does not begin before the
	// enqueueing transaction has ended. Empty means no such key.
	UniqueKey string `json:",omitzero"`
	// Replace cancels the waiting job that has the same UniqueKey, and enqueues the new job in its place.
	Replace bool `json:",omitzero"`
	// MaxDelay limits how long a chain of jobs that replace each other can postpone the work: see [RecordOptions]. It
	// requires Replace. 0 is no limit.
	MaxDelay time.Duration `json:",omitzero"`

	// LimitKey is the key under which a per-key [Limit] counts the job, such as the host that the job calls: see
	// [RecordOptions].
	LimitKey string `json:",omitzero"`

	// DataSubject names the person whose data the job holds, so that erasing that person's data finds the job. It
	// overrides the person named in the context: see [RecordOptions].
	DataSubject string `json:",omitzero"`

	// UntilEnded makes the new job a duplicate of the latest job with the same UniqueKey, for as long as that job is
	// waiting or in progress: see [RecordOptions].
	UntilEnded bool `json:",omitzero"`

	// HasRandomID says that [Job.Record] has generated the IdempotencyID at random, so the job can't be a duplicate by
	// id. The store can skip looking up the id, and need not remember it after retention has deleted the job. The flag
	// is ignored if the id doesn't have the format of a generated one.
	HasRandomID guarded.Flag `json:"-"`

	// Meta is the metadata to store with the job, in place of the values that [countersign.WithMeta] has put in the
	// context. A server sets it for its remote caller. A third-party implementation of [Queue] may ignore it.
	Meta meta.Values `json:"-"`
}

// Check validates the job to enqueue, and returns the first error: a [*countersign.MalformedError], a
// [*countersign.LimitError] or a [*PayloadInvalidError]. The last one means that the payload is not JSON, or is
// ambiguous JSON, for example with a repeated field name. Check does not validate the payload against the job kind's
// schema.
func (r Record) Check() error {
	if strings.HasPrefix(r.IdempotencyID, "schedule/") {
		return &countersign.MalformedError{Field: "idempotency id", Reason: `begins with "schedule/", as only those of schedules do`}
	}
	return r.check()
}

// CheckTick validates a job that a schedule enqueues. It is like [Record.Check], but also accepts the idempotency id
// and the Kind that are reserved for schedules. A store calls it for the records that [Schedule].Tick returns.
func (r Record) CheckTick() error {
	r.Kind = Application
	return r.check()
}

func (r Record) check() error {
	if err := countersign.CheckIdentity("trigger", r.Trigger); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("idempotency id", r.IdempotencyID); err != nil {
		return err
	}
	switch cmp.Or(r.Kind, Application) {
	case Application, Startup, Shutdown:
	default:
		return &countersign.MalformedError{Field: "kind", Reason: "is none of application, startup and shutdown"}
	}
	if r.Priority < -MaxPriority || r.Priority > MaxPriority {
		return &countersign.MalformedError{Field: "priority", Reason: "is not between -1000000 and 1000000"}
	}
	if err := countersign.CheckIdentity("order key", cmp.Or(r.OrderKey, "-")); err != nil {
		return err
	}
	if err := valid.Time("not before", r.NotBefore); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("unique key", cmp.Or(r.UniqueKey, "-")); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("limit key", cmp.Or(r.LimitKey, "-")); err != nil {
		return err
	}
	switch {
	case r.Delay != 0 && !r.NotBefore.IsZero():
		return &countersign.MalformedError{Field: "record", Reason: "has both a delay and a time"}
	case r.Replace && r.UniqueKey == "":
		return &countersign.MalformedError{Field: "record", Reason: "is to replace another one, and has no unique key"}
	case r.UntilEnded && r.UniqueKey == "":
		return &countersign.MalformedError{Field: "record", Reason: "has UntilEnded, and no UniqueKey for it"}
	case r.UntilEnded && r.Replace:
		return &countersign.MalformedError{Field: "record", Reason: "has both UntilEnded and Replace, but a job that has begun can't be replaced"}
	case r.MaxDelay < 0:
		return &countersign.MalformedError{Field: "record's MaxDelay", Reason: "is negative"}
	case r.MaxDelay > 0 && r.MaxDelay < time.Millisecond:
		return &countersign.MalformedError{Field: "record's MaxDelay", Reason: "is less than a millisecond: give it a unit, as in 10 * time.Minute"}
	case r.MaxDelay > 0 && !r.Replace:
		return &countersign.MalformedError{Field: "record", Reason: "has a MaxDelay, which only limits debouncing: set UniqueKey and Replace too, or leave it out"}
	}
	return r.checkPayload()
}

func (r Record) checkPayload() error {
	if n := len(r.Payload); n > MaxPayloadBytes {
		return &countersign.LimitError{Field: "payload", Unit: "bytes", Limit: MaxPayloadBytes, Actual: int64(n)}
	}
	var tree jsonvalue.Tree
	if err := tree.Parse(r.Payload, jsonvalue.Limits{}); err != nil {
		return &PayloadInvalidError{Trigger: r.Trigger, IdempotencyID: r.IdempotencyID, Violations: []Violation{{Message: "it is not JSON: " + err.Error()}}}
	}
	const maxViolations = 100
	var violations []Violation
	for _, a := range tree.Ambiguities(maxViolations) {
		violations = append(violations, Violation{Pointer: a.Pointer, Message: a.Reason})
	}
	if violations != nil {
		return &PayloadInvalidError{Trigger: r.Trigger, IdempotencyID: r.IdempotencyID, Violations: violations}
	}
	return nil
}

// RecordOccurrences asks to enqueue jobs in one queue. It is the request of [Queue.RecordOccurrences].
type RecordOccurrences struct {
	Scope   countersign.Scope
	Records []Record

	// IsBulk raises the limits of the request from [MaxRecords] jobs and 12 MiB of payloads to 10,000 jobs and 32 MiB.
	// [Job.RecordAll] sets it for the stores that are built on package engine. Other stores may ignore it.
	IsBulk bool `json:",omitzero"`

	// Trace is the distributed tracing context to store with the jobs. If it is empty, the store takes the tracing
	// context from the call's ctx. A server sets it for its remote caller. A third-party implementation of [Queue] may
	// ignore it.
	Trace string `json:"-"`
}

// Check returns the first error in the request's scope and trace, and in the number and total size of its records. It
// does not validate the single records: [Record.Check] does.
func (r RecordOccurrences) Check() error {
	if err := checkQueue(r.Scope); err != nil {
		return err
	}
	if err := valid.Text("trace", r.Trace, countersign.MaxTraceBytes); err != nil {
		return err
	}
	size := 0
	for _, record := range r.Records {
		size += len(record.Payload)
	}
	maxCount, maxBytes := MaxRecords, maxRecordBytes
	if r.IsBulk {
		maxCount, maxBytes = maxBulkRecords, maxBulkBytes
	}
	switch n := len(r.Records); {
	case n > maxCount:
		return &countersign.LimitError{Field: "records", Unit: "items", Limit: int64(maxCount), Actual: int64(n)}
	case n > 1 && size > maxBytes:
		return &countersign.LimitError{Field: "payloads", Unit: "bytes", Limit: int64(maxBytes), Actual: int64(size)}
	}
	return nil
}

// A Recorded is the result of enqueueing one job: the job's id, or an error.
type Recorded struct {
	ID              string
	AlreadyRecorded bool // the job was enqueued before with the same payload, or another job holds its unique key
	// Err says why the job was not enqueued. It is an [*UnknownTriggerError], an [*IDConflictError], a
	// [*PayloadInvalidError], or another error of [Record.Check].
	Err error
	// Settlement tells whether the transaction that enqueued the job has committed. It is nil if the job is already
	// durable.
	Settlement *countersign.Settlement
}

// AckSafe reports whether the job is known to be durable, so that you can acknowledge the message that caused it.
// Inside a transaction, AckSafe returns false until the transaction has committed.
func (r Recorded) AckSafe() bool { return r.ID != "" && r.Err == nil && r.Settlement.Settled() }

// idTag is hashed into every job id, so it must never change.
const idTag = "countersign/occurrence/v1"

// ID returns the id of a job. It is a SHA-256 of the queue (scope), the job kind (trigger) and your own id, in
// hexadecimal digits. So you know the id before the job is enqueued. The zero scope is [countersign.DefaultScope].
func ID(scope countersign.Scope, trigger, idempotencyID string) string {
	scope = queueOf(scope)
	kind := "namespace"
	if scope.Application {
		kind = "application"
	}
	return digest.Of(idTag, scope.EventStore, kind, scope.Namespace, trigger, idempotencyID)
}
