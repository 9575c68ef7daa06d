package joberase

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// The row of a key has its places, its pause and its own values. Deleting it would let the jobs that still use the key exceed their
// limit, so an erasure has these steps:
//
//  1. It reads the rows of its keys. Usually there are none, and it ends here.
//  2. It looks for schedules and jobs that use them. No index leads from a key to its jobs, so it reads those of the limits' kinds.
//  3. Under the lock of the limit, it deletes the other rows, unless a job holds a place there or has started since step 1.

const (
	keysErasedAtOnce = 100
	listsReadAtOnce  = 100 // each has the jobs of one trigger in one phase
)

var (
	limitNamesAfter = table.NewQuery(schema.LimitKeyTable, "", "event_store name", table.Show("event_store name"))
	queuesOfStore   = table.NewQuery(schema.QueueTable, "event_store", "")
	scheduleKeysOf  = table.With(jobqueue.SchedulesOf, table.Show("queue_key schedule_id trigger_id limit_key"))
	limitKeysAfter  = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number", table.Show("queue_key number trigger_id phase at idempotency_id limit_key"))
)

// A job that changes its phase during the search is found in a later one of these. If it is claimed, step 3 notices that.
var (
	phasesOfUnfinished = []schema.Phase{schema.Leased, schema.Quarantined, schema.Delayed, schema.Ready}
	phasesOfFinished   = []schema.Phase{schema.Cancelled, schema.Completed}
)

// A keyErasure erases keys in one event store.
type keyErasure struct {
	db         driver.Driver
	req        inspect.EraseLimitKeys
	eventStore string

	unused map[string][]schema.LimitKeyRow // by key: the rows for which no use was found so far
	isName map[string]bool                 // see [inspect.LimitKey]

	scopes   map[int64]countersign.Scope
	limitsOf map[string][]string // by trigger
	isStored map[string]bool     // the limits that a worker has defined
}

// EraseLimitKeys is the port's method of that name.
func EraseLimitKeys(ctx context.Context, db driver.Driver, req inspect.EraseLimitKeys) error {
	if len(req.Keys) == 0 {
		return nil
	}
	names, err := listLimitsWithKeys(ctx, db)
	if err != nil {
		return err
	}
	for eventStore, ofStore := range names {
		e := &keyErasure{db: db, req: req, eventStore: eventStore}
		if err := e.run(ctx, ofStore); err != nil {
			return err
		}
	}
	return nil
}

// listLimitsWithKeys returns the names of limits by event store. A key can have values before any worker has defined its limit.
func listLimitsWithKeys(ctx context.Context, db driver.Reader) (map[string][]string, error) {
	names := map[string][]string{}
	for after := (schema.LimitKeyRow{}); ; {
		next := table.Find(limitNamesAfter, after)
		next.Limit = 1
		if err := db.Read(ctx, &next.Read); err != nil || next.Found.Len() == 0 {
			return names, err
		}
		after = next.Row(0)
		names[after.EventStore] = append(names[after.EventStore], after.Limit)
	}
}

func (e *keyErasure) run(ctx context.Context, names []string) error {
	if err := e.readRows(ctx, names); err != nil || len(e.unused) == 0 {
		return err
	}
	if err := e.keepUsed(ctx); err != nil {
		return err
	}
	byLimit := map[string][]schema.LimitKeyRow{}
	for _, rows := range e.unused {
		for _, row := range rows {
			byLimit[row.Limit] = append(byLimit[row.Limit], row)
		}
	}
	for _, name := range names {
		for batch := range slices.Chunk(byLimit[name], keysErasedAtOnce) {
			err := txn.Run(ctx, e.db, func(ctx context.Context, tx driver.Tx) error { return e.delete(ctx, tx, name, batch) },
				func(err error) error { return &audit.UnknownOutcomeError{Err: err} })
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func (e *keyErasure) readRows(ctx context.Context, names []string) error {
	e.isName = map[string]bool{}
	for _, k := range e.req.Keys {
		if k.Key != "" && (k.EventStore == "" || k.EventStore == e.eventStore) {
			e.isName[k.Key] = e.isName[k.Key] || k.IsName
		}
	}
	var wanted []schema.LimitKeyRow
	for key := range e.isName {
		for _, name := range names {
			wanted = append(wanted, schema.LimitKeyRow{EventStore: e.eventStore, Limit: name, Key: key})
		}
	}
	e.unused = map[string][]schema.LimitKeyRow{}
	for batch := range slices.Chunk(wanted, table.PageRows) {
		read := table.Find(limits.KeyByName, batch...)
		if err := e.db.Read(ctx, &read.Read); err != nil {
			return err
		}
		for row := range read.Each {
			hasValues := row.Configured != "" || row.Override != "" || !row.PausedUntil.IsZero()
			if e.req.KeepsValues && hasValues && !e.isName[row.Key] {
				continue
			}
			e.unused[row.Key] = append(e.unused[row.Key], row)
		}
	}
	return nil
}

// keepUsed is step 2.
func (e *keyErasure) keepUsed(ctx context.Context) error {
	queues, err := e.readDefinitions(ctx)
	if err != nil {
		return err
	}
	var triggers []schema.QueueTriggerRow
	for batch := range slices.Chunk(queues, listsReadAtOnce) {
		ofQueues := table.Find(jobqueue.QueueTriggersOf)
		schedules := table.Find(scheduleKeysOf)
		for _, queue := range batch {
			ofQueues.Add(schema.QueueTriggerRow{Queue: queue.Key})
			schedules.Add(schema.ScheduleRow{Queue: queue.Key})
			if !e.isName[queue.Namespace] {
				delete(e.unused, queue.Namespace)
			}
		}
		if err := e.db.Read(ctx, &ofQueues.Read, &schedules.Read); err != nil {
			return err
		}
		triggers = append(triggers, ofQueues.Rows()...)
		for s := range schedules.Each {
			scope := e.scopes[s.Queue]
			if !e.isErased(countersign.NewSubject(countersign.ScheduleSubject, scope.EventStore, scope.Namespace, s.ID)) {
				e.noteUse(s.Trigger, cmp.Or(s.LimitKey, scope.Namespace))
			}
		}
	}
	triggers = slices.DeleteFunc(triggers, func(t schema.QueueTriggerRow) bool { return !e.mayUseAny(t.Trigger) })
	for _, phase := range slices.Concat(phasesOfUnfinished, phasesOfFinished) {
		if err := e.keepUsedIn(ctx, triggers, phase); err != nil {
			return err
		}
	}
	return nil
}

// readDefinitions finds out which kinds use which limits, and returns the queues.
func (e *keyErasure) readDefinitions(ctx context.Context) ([]schema.QueueRow, error) {
	queues := table.Find(queuesOfStore, schema.QueueRow{Scope: countersign.Scope{EventStore: e.eventStore}})
	stored := table.Find(limits.LimitsOf, schema.LimitRow{EventStore: e.eventStore})
	limited := table.Find(limits.TriggersOf, schema.LimitedTriggerRow{EventStore: e.eventStore})
	if err := e.db.Read(ctx, &queues.Read, &stored.Read, &limited.Read); err != nil {
		return nil, err
	}
	e.scopes = map[int64]countersign.Scope{}
	for row := range queues.Each {
		e.scopes[row.Key] = row.Scope
	}
	e.isStored = map[string]bool{}
	for row := range stored.Each {
		e.isStored[row.Name] = true
	}
	e.limitsOf = map[string][]string{}
	for row := range limited.Each {
		e.limitsOf[row.Trigger] = row.Limits
	}
	return queues.Rows(), nil
}

// mayUse reports whether the jobs of a trigger count towards a limit. Until a worker has defined it, those of any trigger may.
func (e *keyErasure) mayUse(trigger, limit string) bool {
	return !e.isStored[limit] || slices.Contains(e.limitsOf[limits.KindOf(trigger)], limit)
}

func (e *keyErasure) mayUseAny(trigger string) bool {
	for _, rows := range e.unused {
		if slices.ContainsFunc(rows, func(row schema.LimitKeyRow) bool { return e.mayUse(trigger, row.Limit) }) {
			return true
		}
	}
	return false
}

func (e *keyErasure) isErased(s countersign.Subject) bool {
	return e.req.IsErased != nil && e.req.IsErased(s)
}

func (e *keyErasure) noteUse(trigger, key string) {
	e.unused[key] = slices.DeleteFunc(e.unused[key], func(row schema.LimitKeyRow) bool { return e.mayUse(trigger, row.Limit) })
	if len(e.unused[key]) == 0 {
		delete(e.unused, key)
	}
}

// canBeKept reports whether a job in a phase can keep any of the rows that are left.
func (e *keyErasure) canBeKept(phase schema.Phase) bool {
	for key := range e.unused {
		if !e.isName[key] || slices.Contains(phasesOfUnfinished, phase) {
			return true
		}
	}
	return false
}

// keepUsedIn reads the jobs of some triggers in one phase. Most triggers have few or none, so many share a read.
func (e *keyErasure) keepUsedIn(ctx context.Context, triggers []schema.QueueTriggerRow, phase schema.Phase) error {
	cursors := make([]schema.OccurrenceRow, len(triggers))
	for i, t := range triggers {
		cursors[i] = t.In(phase)
		cursors[i].At = math.MinInt64
	}
	for len(cursors) > 0 && e.canBeKept(phase) {
		n := min(len(cursors), listsReadAtOnce)
		read := table.Find(limitKeysAfter, cursors[:n]...)
		read.Limit = max(table.PageRows/n, 1)
		cursors = cursors[n:]
		if err := e.db.Read(ctx, &read.Read); err != nil {
			return err
		}
		counts := map[schema.QueueTriggerKey]int{}
		for job := range read.Each {
			e.noteJob(job)
			counts[job.QueueTrigger()]++
			if counts[job.QueueTrigger()] == read.Limit {
				cursors = append(cursors, job)
			}
		}
	}
	return nil
}

func (e *keyErasure) noteJob(job schema.OccurrenceRow) {
	scope := e.scopes[job.Queue]
	key := cmp.Or(job.LimitKey, scope.Namespace)
	if e.unused[key] == nil {
		return
	}
	subject := countersign.NewSubject(countersign.JobSubject, occurrence.ID(scope, job.Trigger, job.IdempotencyID))
	if slices.Contains(phasesOfUnfinished, job.Phase) || !e.isName[key] && !e.isErased(subject) {
		e.noteUse(job.Trigger, key)
	}
}

// delete is step 3 for some rows of one limit.
func (e *keyErasure) delete(ctx context.Context, tx driver.Tx, name string, seen []schema.LimitKeyRow) error {
	limit := schema.LimitRow{EventStore: e.eventStore}
	limit.Name = name
	locked := limits.LockToChange(e.eventStore, name)
	current := table.Find(limits.KeyByName, seen...)
	if err := tx.Read(ctx, &locked.Read, &current.Read); err != nil {
		return err
	}
	for row := range locked.Each {
		limit = row
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	uses, err := limits.ReadUses(ctx, tx, limit, current.Rows(), now)
	if err != nil {
		return err
	}
	gone := table.Delete(schema.LimitKeyTable)
	for _, use := range uses {
		isAsSeen := func(row schema.LimitKeyRow) bool { return row.Key == use.Row.Key && row.UsedAt.Equal(use.Row.UsedAt) }
		if use.Running() == 0 && slices.ContainsFunc(seen, isAsSeen) {
			gone.Add(use.Row)
		}
	}
	writes := []driver.Write{gone.Write}
	if act := e.req.Act; act.Operator != "" && gone.Rows.Len() > 0 { // the subject leaves out the key, which can be the person's id
		writes = append(writes, acts.Record(now, act.Operator, act.Reason, "erase", countersign.NewSubject("limit", e.eventStore, name)))
	}
	return tx.Write(ctx, writes...)
}
