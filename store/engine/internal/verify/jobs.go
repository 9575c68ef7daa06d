package verify

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/trigger"
)

var (
	triggerByID       = table.NewQuery(schema.TriggerTable, "event_store trigger_id", "", table.Show("event_store trigger_id"))
	triggerByRevision = table.NewQuery(schema.TriggerTable, "event_store trigger_id revision", "", table.Show("event_store trigger_id revision"))
	queueTriggerByID  = table.NewQuery(schema.QueueTriggerTable, "queue_key trigger_id", "")
	jobsInPhase       = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "", table.Show("queue_key number"))
	jobByID           = table.NewQuery(schema.IDTable, "queue_key occurrence_id", "")
	keyOfJob          = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id unique_key"))
	jobByUniqueKey    = table.NewQuery(schema.UniqueKeyTable, "queue_key trigger_id unique_key", "")
)

// queues verifies the work queue.
func (v *verifier) queues(ctx context.Context, first, last int64) error {
	queueTriggers := table.NewScan(schema.QueueTriggerTable, first)
	occurrences := table.NewScan(schema.OccurrenceTable, first)
	ids := table.NewScan(schema.IDTable, first)
	schedules := table.NewScan(schema.ScheduleTable, first)
	uniqueKeys := table.NewScan(schema.UniqueKeyTable, first)
	return parents(ctx, v, schema.QueueTable, first, last, func(key int64, q *schema.QueueRow) error {
		c := &queueCheck{verifier: v, key: key, scope: q.Scope, bounds: map[string]int{}, leases: map[string]int{}}
		if err := together(ctx, v, queueTriggers, key, c.settings); err != nil {
			return err
		}
		if err := together(ctx, v, occurrences, key, c.job); err != nil {
			return err
		}
		if err := together(ctx, v, ids, key, c.id); err != nil {
			return err
		}
		if err := together(ctx, v, schedules, key, c.schedule); err != nil {
			return err
		}
		if v.rest {
			return nil
		}
		if err := skipTo(ctx, v, uniqueKeys, key); err != nil { // release 1c69713 leaves the keys of a queue that it drops
			return err
		}
		if err := together(ctx, v, uniqueKeys, key, c.uniqueKey); err != nil {
			return err
		}
		return c.countLeases(ctx)
	})
}

// A queueCheck is what is known of a queue so far.
type queueCheck struct {
	*verifier
	key    int64
	scope  countersign.Scope
	bounds map[string]int // of the leases of each trigger
	leases map[string]int
}

func (c *queueCheck) describeTrigger(name string) string {
	return fmt.Sprintf("trigger %q of %+v", name, c.scope)
}

func describeJob(o *schema.OccurrenceRow) string {
	return fmt.Sprintf("occurrence %q of trigger %q", o.IdempotencyID, o.Trigger)
}

func (c *queueCheck) settings(t *schema.QueueTriggerRow) {
	c.bounds[t.Trigger] = t.Leases
	stored := occurrence.ConfigureTrigger{Scope: c.scope, Trigger: t.Trigger, AttemptLimit: t.AttemptLimit, LiveLeases: t.LiveLeases, RateLimit: t.RateLimit}
	switch err := stored.Check(); {
	case err != nil:
		c.wrong(c.key, "trigger_settings", c.describeTrigger(t.Trigger), "%v", err)
	case t.Paused.At.IsZero() != (t.Paused.Operator == ""):
		c.wrong(c.key, "trigger_settings", c.describeTrigger(t.Trigger), "its pause lacks the operator or the time")
	case t.Defined != "" && !json.Valid([]byte(t.Defined)):
		c.wrong(c.key, "trigger_settings", c.describeTrigger(t.Trigger), "its definition is not JSON")
	case t.Configured != "" && !json.Valid([]byte(t.Configured)):
		c.wrong(c.key, "trigger_settings", c.describeTrigger(t.Trigger), "the list of its configured settings is not JSON")
	case len(schema.DecodeKeyTurns(t.KeyTurns).Encode()) != len(t.KeyTurns):
		c.wrong(c.key, "trigger_settings", c.describeTrigger(t.Trigger), "the turns of its limit keys are damaged")
	}
}

// countLeases checks the bounds of the leases. Claims raise a bound while the scan goes on, so one read decides.
func (c *queueCheck) countLeases(ctx context.Context) error {
	if c.hasOptimists {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(c.leases)) {
		if c.leases[name] <= c.bounds[name] {
			continue
		}
		row := schema.QueueTriggerRow{Queue: c.key, Trigger: name}
		bounds := table.Find(queueTriggerByID, row)
		leases := table.Find(jobsInPhase, row.In(schema.Leased))
		if err := c.db.Read(ctx, &bounds.Read, &leases.Read); err != nil {
			return err
		}
		for stored := range bounds.Each {
			if leases.Found.Len() > stored.Leases {
				c.wrong(c.key, "queue_leases", c.describeTrigger(name), "it has more leases than it counts")
			}
		}
	}
	return nil
}

// id verifies that the id of an occurrence leads to it.
func (c *queueCheck) id(row *schema.IDRow) {
	id := row.ID
	number := row.Number
	refer(c.verifier, schema.OccurrenceNames, schema.OccurrenceRowAt(c.key, number), func(o *schema.OccurrenceRow) {
		switch {
		case o == nil:
			c.wrong(c.key, "occurrence_missing", fmt.Sprintf("occurrence %x", id), "its id leads to number %d, which does not exist: it can neither run nor be recorded again", number)
		case schema.IDOf(o.ToItem(c.scope).ID) != id:
			c.wrong(c.key, "occurrence_id", describeJob(o), "its id is not that of its names")
		}
	})
}

func (c *queueCheck) schedule(s *schema.ScheduleRow) {
	what := fmt.Sprintf("schedule %q of %+v", s.ID, c.scope)
	malformed, ok := errors.AsType[*countersign.MalformedError](s.Check())
	lacksZone := ok && malformed.Field == "time zone" // it can be this machine that lacks it
	if err := s.Check(); err != nil && !lacksZone {
		c.wrong(c.key, "schedule", what, "%v", err)
	}
	name := s.Trigger
	refer(c.verifier, triggerByID, c.triggerRow(name, 0), func(found *schema.TriggerRow) {
		if found == nil {
			c.wrong(c.key, "schedule_trigger", what, "trigger %q is not registered", name)
		}
	})
}

func (c *queueCheck) triggerRow(name string, revision uint32) schema.TriggerRow {
	return schema.TriggerRow{EventStore: c.scope.EventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: name}, Revision: revision}}
}

// uniqueKey verifies that a key does not lead to the job of another one. It can lead to none.
func (c *queueCheck) uniqueKey(row *schema.UniqueKeyRow) {
	k := *row
	refer(c.verifier, keyOfJob, schema.OccurrenceRowAt(c.key, k.Number), func(o *schema.OccurrenceRow) {
		if o != nil && (o.Trigger != k.Trigger || o.UniqueKey != k.Key) {
			c.wrong(c.key, "unique_key", fmt.Sprintf("unique key %q of %s", k.Key, c.describeTrigger(k.Trigger)), "it leads to job number %d, which does not have it", k.Number)
		}
	})
}

func (c *queueCheck) job(o *schema.OccurrenceRow) {
	what := describeJob(o)
	if o.Phase == schema.Leased {
		c.leases[o.Trigger]++
	}
	if _, ok := c.bounds[o.Trigger]; !ok {
		c.wrong(c.key, "occurrence_without_trigger", what, "no worker finds it, because the queue does not know its trigger")
	}
	if rule, detail := checkState(o); rule != "" {
		c.wrong(c.key, rule, what, "%s", detail)
		return
	}
	if o.LacksWake(c.scope.EventStore) {
		c.wrong(c.key, "occurrence_hidden", what, "workers can miss it, because the index of due jobs lacks it: %s", hiddenRemedy)
	}
	c.noteBlocked(o)
	revision := o.Revision
	refer(c.verifier, triggerByRevision, c.triggerRow(o.Trigger, revision), func(found *schema.TriggerRow) {
		if found == nil {
			c.wrong(c.key, "occurrence_trigger", what, "revision %d of the trigger is not registered", revision)
		}
	})
	item := o.ToItem(c.scope)
	c.identity(what, item, o.Phase > schema.Pruned)
	c.noteFlow(o, item.ID)
	if !o.GivenUpAt.IsZero() {
		refer(c.verifier, jobByID, schema.IDRow{Queue: c.key, ID: schema.IDOf(item.GiveUpID())}, func(found *schema.IDRow) {
			if found == nil {
				c.wrong(c.key, "give_up_missing", what, "it was given up, and no job compensates for it")
			}
		})
	}
	if o.UniqueKey != "" && item.HoldsUniqueKey() {
		number := o.Number
		refer(c.verifier, jobByUniqueKey, schema.UniqueKeyRow{Queue: c.key, Trigger: o.Trigger, Key: o.UniqueKey}, func(found *schema.UniqueKeyRow) {
			if found == nil || found.Number != number {
				c.wrong(c.key, "unique_key", what, "it waits, and its unique key does not lead to it")
			}
		})
	}
}

// identity compares a job with the row of its id.
func (c *queueCheck) identity(what string, i queuerules.Item, isPruned bool) {
	sum := sha256.Sum256(jsonvalue.Identity(nil, i.Payload, false))
	isEmpty := len(i.Payload) == 0
	number := i.Number
	kind := string(i.Kind)
	isEnded := hasEnded(i)
	refer(c.verifier, jobByID, schema.IDRow{Queue: c.key, ID: schema.IDOf(i.ID)}, func(id *schema.IDRow) {
		switch {
		case id == nil || id.Number != number:
			c.wrong(c.key, "occurrence_ids", what, "its id does not lead to it, so it could be recorded again")
		case id.Kind != kind:
			c.wrong(c.key, "occurrence_kind", what, "it is of kind %q, and was recorded with %q", kind, id.Kind)
		case isEmpty && (isPruned || isEnded && id.Sum == [32]byte{}):
		case isPruned || id.Sum != sum:
			c.wrong(c.key, "occurrence_payload", what, "its payload is not the one that was recorded, or was not deleted")
		}
	})
}

// checkState returns the first rule that the columns of a job break among themselves, or "".
func checkState(o *schema.OccurrenceRow) (rule, detail string) {
	isWaiting := o.Phase == schema.Ready || o.Phase == schema.Delayed
	switch {
	case o.Phase < schema.Ready || o.Phase > schema.Cancelled && o.Phase != schema.Completed+schema.Pruned && o.Phase != schema.Cancelled+schema.Pruned:
		return "occurrence_phase", fmt.Sprintf("phase %d is unknown", o.Phase)
	case o.Attempt < 0 || uint64(o.Attempt) > o.Epoch:
		return "occurrence_attempt", fmt.Sprintf("attempt %d came with epoch %d", o.Attempt, o.Epoch)
	case (o.Phase >= schema.Completed) == o.EndedAt.IsZero():
		return "occurrence_end", fmt.Sprintf("phase %d does not fit the time of its end", o.Phase)
	case o.Epoch == 0 && (o.Phase == schema.Leased || o.Phase%schema.Pruned == schema.Completed):
		return "occurrence_attempt", "it has run without a claim"
	case o.IsBlocked() && o.OrderKey == "":
		return "occurrence_blocked", "it waits for an earlier job, and has no order key"
	case o.Phase == schema.Leased && o.Worker == "":
		return "occurrence_worker", "it is leased to nobody"
	case isWaiting == o.DueAt.IsZero() && o.Phase <= schema.Leased, !isInPlace(o):
		return "occurrence_place", "its place in the queue does not fit its time, its priority or its limit key"
	case o.DecodeActs().IsStopped && o.Phase != schema.Quarantined:
		return "occurrence_stopped", "it was stopped for good, and is not quarantined"
	case len(o.Acts) > 0 && !json.Valid(o.Acts):
		return "occurrence_acts", "what operators have done is not JSON"
	}
	if earlier := o.DecodeActs().EarlierAttempts; earlier < 0 || uint64(earlier+o.Attempt) > o.Epoch {
		return "occurrence_attempt", fmt.Sprintf("%d attempts before a retry and %d after it came with epoch %d", earlier, o.Attempt, o.Epoch)
	}
	return "", ""
}

// isInPlace reports whether the column at is what the phase calls for.
func isInPlace(o *schema.OccurrenceRow) bool {
	switch o.Phase {
	case schema.Ready:
		if schema.Slot(o.At) < schema.LastSlot {
			return o.At == o.ReadyAt()
		}
		return o.ReadyPriority() == o.Priority
	case schema.Delayed:
		return o.At == o.DueAt.UnixMicro()
	case schema.Leased:
		return true
	}
	return o.At == o.EndedAt.UnixMicro() || o.IsStopping()
}

const hiddenRemedy = "stop the processes of old releases, and run countersign migrate -backfill"

// noteBlocked keeps a blocked job for [verifier.checkBlocked], unless an earlier one with its order key is kept.
func (v *verifier) noteBlocked(job *schema.OccurrenceRow) {
	key := jobqueue.OrderKeyOf(*job)
	if _, isKept := v.blocked[key]; isKept || !job.IsBlocked() {
		return
	}
	if v.blocked == nil {
		v.blocked = map[jobqueue.OrderKey]schema.OccurrenceRow{}
	}
	kept := schema.OccurrenceRow{Queue: job.Queue, Item: schema.ItemOf(job.Trigger), Phase: job.Phase, At: job.At}
	kept.Number = job.Number
	kept.IdempotencyID = job.IdempotencyID
	kept.OrderKey = job.OrderKey
	v.blocked[key] = kept
}

// checkBlocked finds the jobs that are blocked behind nothing. One read sees one state, so a busy order key never looks wrong.
func (v *verifier) checkBlocked(ctx context.Context) error {
	jobs := slices.SortedFunc(maps.Values(v.blocked), jobqueue.ComparePlaces)
	v.blocked = nil
	firsts, err := jobqueue.ReadFirstOfOrder(ctx, v.db, jobs)
	for _, job := range jobs {
		if first := firsts[jobqueue.OrderKeyOf(job)]; first.Number == job.Number && first.IsBlocked() {
			v.wrong(job.Queue, "occurrence_hidden", describeJob(&job), "it waits for its order key, but no earlier job has that key: %s", hiddenRemedy)
		}
	}
	return err
}

var (
	epochOfJob  = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase epoch acts"))
	evidenceKey = table.NewQuery(schema.EvidenceTable, "message_key", "", table.Show("message_key"))
)

// step compares the receipt of a step with its job. Release 1c69713 prunes and drops jobs without their steps, so those can be left over.
func (v *verifier) step(what string, r receipt.Receipt) {
	kind, name, _ := jobstep.Parse(r.Key.Effect)
	jobID := r.Key.Occurrence
	epoch := r.Epoch
	needsEvidence := kind == jobstep.Call && len(r.Response) > 0 // else it was erased
	check := func(job *schema.OccurrenceRow) {
		if job == nil || job.Phase > schema.Pruned {
			return
		}
		if epoch > job.Epoch {
			v.wrong(0, "step_epoch", what, "it is of epoch %d, and its job is in epoch %d", epoch, moving(job.Epoch))
		}
		if job.CanRunAgain() && job.Epoch > 0 && !jobstep.IsFlow(job.Trigger) && !job.DecodeActs().IsStopped {
			v.wrong(0, "step_not_stopped", what, "its job is no flow and can run again, which would repeat the step: %s", hiddenRemedy)
		}
		if !needsEvidence {
			return
		}
		refer(v, evidenceKey, schema.EvidenceRow{Key: jobstep.CallKey(jobID, name)}, func(found *schema.EvidenceRow) {
			if found == nil {
				v.wrong(0, "call_evidence", what, "the ledger has no record of this call, so it could be made again")
			}
		})
	}
	refer(v, schema.QueueByScope, schema.QueueRow{Scope: jobstep.Scope(r.Key.Namespace)}, func(queue *schema.QueueRow) {
		if queue == nil {
			return
		}
		refer(v, jobByID, schema.IDRow{Queue: queue.Key, ID: schema.IDOf(jobID)}, func(id *schema.IDRow) {
			if id != nil {
				refer(v, epochOfJob, schema.OccurrenceRowAt(id.Queue, id.Number), check)
			}
		})
	})
}

// newJobs finds the rows that were written past the checks of their table. It does not apply the schemas of their kinds, which can
// still change.
func (v *verifier) newJobs(ctx context.Context) error {
	return table.Each(ctx, v.db, schema.NewJobTable, func(row schema.NewJobRow) {
		v.looked()
		what := fmt.Sprintf("row %d of new_jobs", row.Number)
		record := row.Record()
		record.IdempotencyID = cmp.Or(row.ID, "random")
		err := cmp.Or(row.Scope().Check(), countersign.CheckIdentity("kind", row.Kind), jobstep.CheckRecordable(row.Kind, row.ID), record.Check())
		switch {
		case err != nil:
			v.wrong(0, "new_job", what, "it will become a dead letter: %v", err)
		case row.InsertedAt.IsZero():
			v.wrong(0, "new_job", what, "the triggers of the table have not prepared it, so its run_at and its delay are ignored")
		}
	})
}
