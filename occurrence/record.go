package occurrence

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/guarded"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/trigger"
)

// Enqueueing a job takes these steps:
//
//  1. [Job.Record] encodes the payload, picks the queue, and builds a [Record]. A job without an ID gets a random one.
//  2. A [Client] sends that Record to [Queue.RecordOccurrences] of the store, or of the caller's transaction.
//  3. The store validates the Record with [Record.Check], and inserts the job unless its [ID] exists already.
//  4. If the store doesn't know the job kind yet, Job.Record registers the kind and sends the record again.
//
// A job's id is a hash of its queue, its kind and its idempotency id. So if the client doesn't know whether a request
// has committed, it can repeat the request without creating a second job.

// RecordOptions are the options of [Job.Record]. The zero value enqueues a new job that is due at once.
type RecordOptions struct {
	// ID makes the job unique for ever: enqueueing the same ID again changes nothing, even after the job has ended.
	// With another payload, the error is an [*IDConflictError]. [Job.Ref] finds the job by this id. If ID is empty,
	// each call enqueues a new job, which retention deletes completely.
	//
	// Set ID if the job moves money. Without it, a job that you enqueue again after a database restore sends other
	// idempotency keys to external systems than the first time. A UniqueKey does not prevent that.
	ID string

	// UniqueKey makes the job unique while it waits for its first attempt: enqueueing another job with this key changes
	// nothing, whatever its payload and time. The waiting job then begins only after your transaction has ended, so it
	// sees your rows. Once that job has begun, the key is free. If your job is dropped as a duplicate of a waiting job,
	// your ID is not stored. [Job.Find] finds the latest job by this key.
	UniqueKey string
	// UntilEnded keeps the UniqueKey taken until its job is completed, quarantined or cancelled. Until then, new jobs
	// with that key are dropped as duplicates. That includes the time in which the job runs or waits for a retry, and
	// in which a workflow sleeps or waits for a fixed deployment.
	//
	// If the existing job has already begun, it may not see the rows that your transaction writes. If a handler
	// enqueues a job with its own job's key, the new job is dropped. Set UntilEnded in all calls for that key. It can't
	// be combined with Replace.
	UntilEnded bool
	// Replace cancels the waiting job that has the same UniqueKey, and enqueues the new job. With a Delay, that
	// debounces. Without Delay and At, the new job keeps the cancelled job's position in the queue, and among the jobs
	// of their OrderKey.
	Replace bool
	// MaxDelay limits the debouncing of Replace: the new job is due no later than MaxDelay after the first job in the
	// chain of replacements was enqueued, by the store's clock. So a steady stream of replacements can't postpone the
	// work for ever. If that time has passed already, the new job's priority is raised by one, so that it does not go
	// to the end of a backlog again. Once a job has begun or was cancelled, the next job starts a new chain. 0 is no
	// limit.
	MaxDelay time.Duration

	Delay time.Duration // how long until the job is due, by the store's clock
	At    time.Time     // when the job is due; an alternative to Delay

	// LimitKey is the key under which a per-key concurrency or rate limit counts the job, such as the host that the job
	// calls: see [LimitOptions]. Within a job kind, a queue and a priority, keys are served round-robin. The default is
	// the key that [Job.WithLimitKey] derives from the payload.
	LimitKey string

	// DataSubject names the person whose data the job holds, so that erasing that person's data finds the job. The
	// default is the person named in the context: see [countersign.WithDataSubject].
	//
	// A job with a UniqueKey can be shared by several people, so it gets that default only if the key names the person.
	// An erasure then waits for the job to end. With any other key, the job only stores who has asked for it, and an
	// erasure waits for up to a week or lists it. If you set DataSubject, an erasure cancels the job instead.
	DataSubject string

	Priority int    // jobs with a higher priority are claimed first: see [Record]
	OrderKey string // jobs of a kind with the same key run one after another: see [Record]
	// Scope is the job's queue. The default is [countersign.DefaultScope], but see [JobOptions].PerTenant.
	Scope countersign.Scope
}

// A Recorder can enqueue jobs and register their kinds. Every backend is one, and so is each of its transactions.
type Recorder interface {
	Queue
	trigger.Store
}

// Record enqueues a job with the payload p. o can be nil. If tx is a transaction, workers see the job only after the
// commit. The result's AlreadyRecorded is false if the job is new. If the job kind is not registered, Record registers
// it with a schema that accepts any payload.
//
// If a [Worker] on the same store has a free slot, the job can be leased to that worker as it is stored. The job is
// then [InProgress] from the beginning: see "When a job starts" in the package's documentation.
//
// On a database server, calling Record in a handler's transaction can make that handler run again. There, a job without
// an ID is checked against a cached payload schema of its kind. The handler runs again if that schema or the queue has
// changed.
//
// The errors are those of [Client.Record]. If you call Record again after an [*UnknownOutcomeError], only an ID
// prevents a second job.
func (j *Job[Payload]) Record(ctx context.Context, tx Recorder, p Payload, o *RecordOptions) (Recorded, error) {
	return j.untyped().record(ctx, tx, &p, o)
}

// record enqueues a job of this kind, for [Job.Record]. p points to the payload. If the store doesn't know the job
// kind, record registers it and tries again.
func (j untypedJob) record(ctx context.Context, tx Recorder, p any, o *RecordOptions) (Recorded, error) {
	if err := j.checkCall(ctx, tx); err != nil {
		return Recorded{}, err
	}
	if o == nil {
		o = &RecordOptions{}
	}
	record, err := j.newRecord(p, o)
	if err != nil {
		return Recorded{}, err
	}
	scope, err := j.queueOfCall(ctx, o.Scope)
	if err != nil {
		return Recorded{}, err
	}
	client := Client{queue: tx, scope: scope}
	recorded, err := client.Record(ctx, record)
	if _, isUnknown := errors.AsType[*UnknownTriggerError](err); isUnknown {
		if err := registerForAny(ctx, tx, client.scope.EventStore, j.name); err != nil {
			return Recorded{}, err
		}
		recorded, err = client.Record(ctx, record)
	}
	// Don't report a job as a duplicate of itself. If the store already has this call's random id, then a retry has
	// found the job of an earlier try whose reply was lost. A real duplicate has another id, and the same UniqueKey.
	if o.ID == "" && recorded.AlreadyRecorded {
		recorded.AlreadyRecorded = recorded.ID != ID(client.scope, j.name, record.IdempotencyID)
	}
	return recorded, err
}

// newRecord builds the [Record] for a payload and its options. It generates a random id if the options have none.
func (j untypedJob) newRecord(p any, o *RecordOptions) (Record, error) {
	text, err := encodePayload(p)
	if err != nil {
		return Record{}, err
	}
	limitKey, err := jobstep.LimitKey(o.LimitKey, j.keyOf, p)
	if err != nil {
		return Record{}, err
	}
	record := Record{
		Trigger: j.name, IdempotencyID: o.ID, Payload: text, NotBefore: o.At, Delay: o.Delay,
		Priority: o.Priority, OrderKey: o.OrderKey, LimitKey: limitKey, DataSubject: o.DataSubject,
		UniqueKey: o.UniqueKey, UntilEnded: o.UntilEnded, Replace: o.Replace, MaxDelay: o.MaxDelay,
	}
	if o.ID == "" {
		record.IdempotencyID = rand.Text()
		record.HasRandomID = guarded.FlagIf(true)
	}
	return record, nil
}

func encodePayload(p any) ([]byte, error) {
	text, err := json.Marshal(p)
	if err != nil {
		return nil, &countersign.MalformedError{Field: "payload", Reason: "can't be encoded as JSON: " + err.Error()}
	}
	return text, nil
}

// queueOfCall returns the queue that a method of [Job] works in. If the user has passed a scope, named, that is the
// queue. Otherwise a job kind with PerTenant uses the queue of the tenant in ctx. Any other kind uses the default
// queue. Call [untypedJob.checkCall] first.
func (j untypedJob) queueOfCall(ctx context.Context, named countersign.Scope) (countersign.Scope, error) {
	return jobstep.QueueOfCall(ctx, j.name, j.options.PerTenant, named)
}

// queueOf returns s, or the default queue if s is zero.
func queueOf(s countersign.Scope) countersign.Scope { return cmp.Or(s, countersign.DefaultScope()) }

// checkQueue returns an error unless s is zero or names exactly one queue.
func checkQueue(s countersign.Scope) error { return queueOf(s).Check() }

var errNoQueue = &countersign.MalformedError{Field: "queue", Reason: "is nil"}

// repeats is how many times a request is sent again while it is unknown whether the database has committed it.
const repeats = 3

// A Client enqueues and reads jobs in one queue. It is safe for concurrent use.
type Client struct {
	queue Queue
	scope countersign.Scope
}

// NewClient returns a client that enqueues jobs in the queue that scope names. q is a backend, or a transaction of one.
// The zero scope is [countersign.DefaultScope]. If the scope is malformed, the client's first call returns the error.
func NewClient(q Queue, scope countersign.Scope) *Client {
	return &Client{queue: q, scope: queueOf(scope)}
}

// In returns a client for the same queue that sends its requests in the transaction tx.
func (c *Client) In(tx Queue) *Client {
	if c == nil {
		return &Client{queue: tx}
	}
	return &Client{queue: tx, scope: c.scope}
}

// Record enqueues a job. If it returns no error, the job is durable. In a transaction, the job is durable after the
// commit. If the job was enqueued before, the result has AlreadyRecorded set. After an [*UnknownOutcomeError], call
// Record again. The job kind, r.Trigger, must be registered.
func (c *Client) Record(ctx context.Context, r Record) (Recorded, error) {
	all, err := c.RecordAll(ctx, r)
	if err != nil {
		return Recorded{}, err
	}
	if all[0].Err != nil {
		return Recorded{}, all[0].Err
	}
	return all[0], nil
}

// RecordAll enqueues several jobs. It does not register a new job kind. Each job has its own result, so check the Err
// of each.
func (c *Client) RecordAll(ctx context.Context, records ...Record) ([]Recorded, error) {
	if c == nil || c.queue == nil {
		return nil, errNoQueue
	}
	if ctx == nil {
		return nil, &countersign.MalformedError{Field: "context", Reason: "is nil"}
	}
	return c.send(ctx, RecordOccurrences{Scope: c.scope, Records: records})
}

// send sends a request to enqueue jobs. While it is unknown whether the store has committed the request, send repeats
// it, up to [repeats] times.
func (c *Client) send(ctx context.Context, req RecordOccurrences) ([]Recorded, error) {
	return repeat.WhileUnknown(ctx, repeats, func() ([]Recorded, error) {
		return c.queue.RecordOccurrences(ctx, req)
	})
}

func repeatWhileUnknown(ctx context.Context, send func() error) error {
	_, err := repeat.WhileUnknown(ctx, repeats, func() (struct{}, error) { return struct{}{}, send() })
	return err
}

// registerForAny registers a job kind with a schema that accepts any payload. If another process has registered the
// kind meanwhile, the other process's schema stays.
func registerForAny(ctx context.Context, s trigger.Store, eventStore, kind string) error {
	_, err := s.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: eventStore, KeepExisting: true, Triggers: []trigger.Trigger{{ID: kind, Schema: []byte("true")}}})
	return err
}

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

// RecordFollowUp enqueues a job of the kind triggerID in a transaction. Workers see the job only after the commit.
// payload is encoded as JSON. If the same kind and id were enqueued before, nothing changes, even if that job has
// ended. If the payload was different, the error is an [*IDConflictError].
//
// The job goes to the queue [countersign.DefaultScope], from which a worker with the zero scope claims. If the job kind
// is not registered, it is registered with the schema `true`, which accepts any payload. For another queue or more
// options, or to learn whether the job is new, use [Job.Record].
func RecordFollowUp(ctx context.Context, tx interface {
	Queue
	trigger.Store
}, triggerID, id string, payload any) error {
	if tx == nil {
		return errNoQueue
	}
	text, err := encodePayload(payload)
	if err != nil {
		return err
	}
	scope := countersign.DefaultScope()
	req := RecordOccurrences{Scope: scope, Records: []Record{{Trigger: triggerID, IdempotencyID: id, Payload: text}}}
	for {
		recorded, err := tx.RecordOccurrences(ctx, req)
		if err != nil {
			return err
		}
		if _, unknown := errors.AsType[*UnknownTriggerError](recorded[0].Err); !unknown {
			return recorded[0].Err
		}
		if err := registerForAny(ctx, tx, scope.EventStore, triggerID); err != nil {
			return err
		}
	}
}

// RecordStartup enqueues a job to announce that a process has started. trigger is the job kind. process identifies this
// start, for example with a random string. payload is encoded as JSON.
func (c *Client) RecordStartup(ctx context.Context, trigger, process string, payload any) (Recorded, error) {
	return c.recordLife(ctx, trigger, process, Startup, payload)
}

// RecordShutdown enqueues a job of the kind trigger, which says that a process is about to stop. A process that is
// killed can't call RecordShutdown, so do not rely on it for cleanup.
func (c *Client) RecordShutdown(ctx context.Context, trigger, process string, payload any) (Recorded, error) {
	return c.recordLife(ctx, trigger, process, Shutdown, payload)
}

func (c *Client) recordLife(ctx context.Context, trigger, process string, kind Kind, payload any) (Recorded, error) {
	text, err := encodePayload(payload)
	if err != nil {
		return Recorded{}, err
	}
	return c.Record(ctx, Record{Trigger: trigger, IdempotencyID: string(kind) + "/" + process, Kind: kind, Payload: text})
}

// Read returns the job of the kind trigger that was enqueued with your idempotencyID. The result includes the job's
// receipts, the stored results of its side effects.
func (c *Client) Read(ctx context.Context, trigger, idempotencyID string) (Occurrence, error) {
	if c == nil || c.queue == nil {
		return Occurrence{}, errNoQueue
	}
	return c.queue.ReadOccurrence(ctx, ReadOccurrence{Scope: c.scope, ID: ID(c.scope, trigger, idempotencyID)})
}
