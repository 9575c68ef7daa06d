package sqlstore

import (
	"cmp"
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store"
)

var _ store.OccurrenceQueue = (*Store)(nil)

// A request can say whether it is malformed.
type request interface{ Check() error }

// check refuses a request that is malformed, or that needs an optional feature other than order keys.
func check(req request) error { return rules.CheckRequest(req, rules.OrderKeys) }

// lockEventStore takes the lock that protects the triggers, lanes, jobs and events of an event store, and returns the
// number of its latest job.
//
// A claim counts the running jobs and compares the queues, so locking single jobs would not be enough. With one lock,
// the writes of an event store's queues run one at a time. Handlers still run concurrently, because they hold no
// transaction.
func (t *txn) lockEventStore(name string) (lastNumber uint64, err error) {
	fields := func(number *uint64) []any { return []any{number} }
	stored, err := queryRow(t, fields, `SELECT last_number FROM event_stores WHERE name = $1 FOR UPDATE`, name)
	if err != nil {
		return 0, err
	}
	if stored == nil { // the new row is locked too
		return 0, t.exec(`INSERT INTO event_stores (name, last_number) VALUES ($1, 0)`, name)
	}
	return *stored, nil
}

// changeQueue runs body under the lock of the scope's event store. op names the request if its outcome is unknown.
func (s *Store) changeQueue(ctx context.Context, op string, req request, scope countersign.Scope, body func(t *txn, lastNumber uint64) error) error {
	unknown := func(err error) error { return &occurrence.UnknownOutcomeError{Op: op, Err: err} }
	return s.write(ctx, check(req), unknown, func(t *txn) error {
		lastNumber, err := t.lockEventStore(scope.EventStore)
		if err != nil {
			return err
		}
		return body(t, lastNumber)
	})
}

// RecordOccurrences implements [store.OccurrenceQueue].
//
// Jobs are numbered under the lock, so the order of their numbers is that of their commits. With a sequence, a job
// could become visible after a later job with its order key has begun. A number is at least the time in microseconds,
// so that the lease of a job that was lost with a restored backup fits no new job.
func (s *Store) RecordOccurrences(ctx context.Context, req occurrence.RecordOccurrences) ([]occurrence.Recorded, error) {
	scope := cmp.Or(req.Scope, countersign.DefaultScope())
	results := make([]occurrence.Recorded, len(req.Records))
	err := s.changeQueue(ctx, occurrence.OpRecord, req, scope, func(t *txn, lastNumber uint64) error {
		triggers, err := t.compileTriggers(scope.EventStore, req.Records)
		if err != nil {
			return err
		}
		now := s.now()
		number := lastNumber
		for i, record := range req.Records {
			prepared := triggers[record.Trigger].Prepare(scope, record)
			existing, err := t.findJob(prepared.ID)
			if err != nil {
				return err
			}
			var job *rules.Item
			if job, results[i] = rules.DecideRecord(existing, prepared.Revision, scope, prepared, now); job == nil {
				continue
			}
			number = max(number+1, uint64(now.UnixMicro()))
			job.Number = number
			job.Cause = countersign.CauseOf(ctx)
			if err := t.addJob(*job); err != nil {
				return err
			}
		}
		if number == lastNumber {
			return nil
		}
		return t.exec(`UPDATE event_stores SET last_number = $2 WHERE name = $1`, scope.EventStore, number)
	})
	if err != nil {
		return nil, err
	}
	return results, nil
}

// compileTriggers returns the newest revisions of the records' triggers, by id. A busy store would cache the compiled
// ones.
func (t *txn) compileTriggers(eventStore string, records []occurrence.Record) (map[string]rules.Trigger, error) {
	isUsed := map[string]bool{}
	for _, record := range records {
		isUsed[record.Trigger] = true
	}
	newest, err := t.newestTriggers(eventStore)
	if err != nil {
		return nil, err
	}
	compiled := map[string]rules.Trigger{}
	for _, d := range newest {
		if !isUsed[d.ID] {
			continue
		}
		if compiled[d.ID], err = rules.CompileTrigger(d); err != nil {
			return nil, err
		}
	}
	return compiled, nil
}

// RenewLease implements [store.OccurrenceQueue].
func (s *Store) RenewLease(ctx context.Context, req occurrence.RenewLease) (occurrence.Settled, error) {
	return s.settle(ctx, occurrence.OpRenew, req, req.Scope, req.Lease, func(job rules.Item, _ int) (rules.Decision, error) {
		return rules.DecideRenew(job, req, s.now())
	})
}

// CompleteOccurrence implements [store.OccurrenceQueue].
func (s *Store) CompleteOccurrence(ctx context.Context, req occurrence.CompleteOccurrence) (occurrence.Settled, error) {
	return s.settle(ctx, occurrence.OpComplete, req, req.Scope, req.Lease, func(job rules.Item, _ int) (rules.Decision, error) {
		return rules.DecideComplete(job, req, s.now())
	})
}

// FailOccurrence implements [store.OccurrenceQueue].
func (s *Store) FailOccurrence(ctx context.Context, req occurrence.FailOccurrence) (occurrence.Settled, error) {
	return s.settle(ctx, occurrence.OpFail, req, req.Scope, req.Lease, func(job rules.Item, limit int) (rules.Decision, error) {
		return rules.DecideFail(job, req, limit, s.now())
	})
}

// ReleaseOccurrence implements [store.OccurrenceQueue].
func (s *Store) ReleaseOccurrence(ctx context.Context, req occurrence.ReleaseOccurrence) (occurrence.Settled, error) {
	return s.settle(ctx, occurrence.OpRelease, req, req.Scope, req.Lease, func(job rules.Item, limit int) (rules.Decision, error) {
		return rules.DecideRelease(job, req, limit, s.now())
	})
}

// A leaseRule decides a request about a lease.
type leaseRule func(job rules.Item, attemptLimit int) (rules.Decision, error)

// settle asks a rule what a request does to a job, and stores that.
func (s *Store) settle(ctx context.Context, op string, req request, scope countersign.Scope, lease occurrence.Lease, rule leaseRule) (occurrence.Settled, error) {
	scope = cmp.Or(scope, countersign.DefaultScope())
	var decision rules.Decision
	err := s.changeQueue(ctx, op, req, scope, func(t *txn, _ uint64) error {
		job, err := t.jobInQueue(scope, lease.ID)
		if err != nil {
			return err
		}
		state, err := t.laneState(job.TriggerKey())
		if err != nil {
			return err
		}
		// Only the refusal for a cancelled job has something to write, and this queue can't cancel a running job.
		decision, err = rule(job, rules.WithDefaults(state.Settings).AttemptLimit)
		if err != nil || !decision.Writes {
			return err
		}
		return t.saveJob(decision.Item)
	})
	if err != nil {
		return occurrence.Settled{}, err
	}
	return decision.Result, nil
}

// ReadOccurrence implements [store.OccurrenceQueue].
func (s *Store) ReadOccurrence(ctx context.Context, req occurrence.ReadOccurrence) (occurrence.Occurrence, error) {
	var found occurrence.Occurrence
	err := s.read(ctx, check(req), func(t *txn) error {
		job, err := t.jobInQueue(cmp.Or(req.Scope, countersign.DefaultScope()), req.ID)
		if err != nil {
			return err
		}
		found = job.Public()
		found.Receipts, err = t.receiptsOf(job)
		return err
	})
	if err != nil {
		return occurrence.Occurrence{}, err
	}
	return found, nil
}

// jobInQueue treats the job of another queue as unknown, so that a tenant can't reach the jobs of others.
func (t *txn) jobInQueue(scope countersign.Scope, id string) (rules.Item, error) {
	job, err := t.findJob(id)
	if err != nil {
		return rules.Item{}, err
	}
	if job == nil || job.Scope != scope {
		return rules.Item{}, &occurrence.UnknownOccurrenceError{ID: id}
	}
	return *job, nil
}

func (t *txn) findJob(id string) (*rules.Item, error) {
	return queryRow(t, jobFields, `SELECT item FROM jobs WHERE id = $1`, id)
}

func jobFields(job *rules.Item) []any { return []any{jsonColumn{job}} }

// addJob inserts a job, and its lane if that is new.
func (t *txn) addJob(job rules.Item) error {
	err := t.exec(`INSERT INTO lanes (event_store, namespace, trigger_id, state) VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING`,
		job.Scope.EventStore, job.Scope.Namespace, job.Trigger, jsonColumn{rules.TriggerState{}})
	if err != nil {
		return err
	}
	return t.exec(`INSERT INTO jobs (id, event_store, namespace, trigger_id, order_key, priority, number, state, due_at, queued_at, item)
		VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)`,
		job.ID, job.Scope.EventStore, job.Scope.Namespace, job.Trigger, job.OrderKey, job.Priority, job.Number,
		job.State, dueAt(job), queuedAt(job), jsonColumn{job})
}

func (t *txn) saveJob(job rules.Item) error {
	return t.exec(`UPDATE jobs SET state = $2, due_at = $3, queued_at = $4, item = $5 WHERE id = $1`,
		job.ID, job.State, dueAt(job), queuedAt(job), jsonColumn{job})
}

// dueAt returns when a claim can take a job. A waiting job has only DueAt, a running one only LeaseUntil, and others
// neither.
func dueAt(job rules.Item) timeColumn {
	return timeColumn{new(cmp.Or(job.DueAt, job.LeaseUntil))}
}

// queuedAt orders the waiting jobs of one priority as the rule does. A job that its handler has postponed goes behind
// all that were recorded until it was due. The unit is half a microsecond, which leaves room for that.
func queuedAt(job rules.Item) int64 {
	if job.IsRequeued {
		return 2*job.DueAt.UnixMicro() + 1
	}
	return 2 * job.RecordedAt.UnixMicro()
}
