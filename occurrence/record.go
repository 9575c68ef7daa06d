package occurrence

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/guarded"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/trigger"
)

// Enqueueing a job takes these steps:
//
//  1. [Job.Record] encodes the payload, picks the queue, and builds a [Record]. A job without an ID gets a random one.
//  2. A [Client] sends that Record to [Queue.RecordOccurrences] of the store, or of the caller's transaction
//     (client.go).
//  3. The store validates the Record with [Record.Check], and inserts the job unless its [ID] exists already
//     (record_request.go).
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
// changed. With many jobs that have an ID, it does only if that change happens while the handler runs.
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

// registerForAny registers a job kind with a schema that accepts any payload. If another process has registered the
// kind meanwhile, the other process's schema stays.
func registerForAny(ctx context.Context, s trigger.Store, eventStore, kind string) error {
	_, err := s.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: eventStore, KeepExisting: true, Triggers: []trigger.Trigger{{ID: kind, Schema: []byte("true")}}})
	return err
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
