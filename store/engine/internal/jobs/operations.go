package jobs

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/trigger"
)

var (
	agendaPage = schema.OccurrenceTable.Query("queue_key trigger_id phase", "at number").With(func(q *driver.Query) {
		q.Merged, q.MaxBytes = true, occurrence.MaxPageBytes
	})
	occurrencesAfter = schema.OccurrenceTable.Query("queue_key", "number").With(func(q *driver.Query) { q.MaxBytes = occurrence.MaxPageBytes })
	agendaPhases     = agenda.Show("phase")
	agendaWorkers    = schema.OccurrenceTable.Query("queue_key trigger_id phase", "").Show("queue_key number at worker")
	lockNumber       = schema.OccurrenceAt.Locked()
	lockEnded        = lockNumber.Show("queue_key number trigger_id phase at order_key ended_at")
	pruneOccurrence  = schema.OccurrenceTable.Setting("trigger_id phase at order_key payload last_error ended_at")
	namespacesAfter  = schema.EffectReceiptTable.Query("event_store", "namespace").Show("event_store namespace")
)

// phasesOf are the phases of each state, in the order in which a list has them.
var phasesOf = map[occurrence.State][]schema.Phase{
	occurrence.Waiting: {schema.Ready, schema.Delayed}, occurrence.InProgress: {schema.Leased}, occurrence.Quarantined: {schema.Quarantined},
	occurrence.Completed: {schema.Completed, schema.Completed + schema.Pruned}, occurrence.Cancelled: {schema.Cancelled, schema.Cancelled + schema.Pruned},
}

// ListOccurrences implements [occurrence.Operations].
func (q *Queues) ListOccurrences(ctx context.Context, req occurrence.ListOccurrences) (occurrence.Page, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Page{}, err
	}
	phases, first, after := phasesOf[req.State], 0, schema.OccurrenceRow{At: -1 << 63}
	if req.After != "" {
		if _, err := fmt.Sscanf(req.After, "%d.%d.%d", &first, &after.At, &after.Number); err != nil {
			return occurrence.Page{}, &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
		}
	}
	known, err := q.lanes(ctx, req.Scope, nil)
	if err != nil {
		return occurrence.Page{}, err
	}
	limit := cmp.Or(req.Limit, occurrence.DefaultPageLimit)
	page := occurrence.Page{Occurrences: []occurrence.Occurrence{}}
	if req.State == "" {
		return q.listAll(ctx, req, known, after.Number, limit)
	}
	for n := first; n < len(phases); n++ {
		read := agendaPage.Find()
		read.Limit = limit - len(page.Occurrences)
		for _, lane := range known.lanes {
			if req.Trigger == "" || req.Trigger == lane.Trigger {
				read.Add(schema.OccurrenceRow{Queue: lane.Queue, Phase: phases[n], At: after.At, Item: queuerules.Item{Occurrence: occurrence.Occurrence{Trigger: lane.Trigger, Number: after.Number}}})
			}
		}
		if err := q.db.Read(ctx, &read.Read); err != nil {
			return occurrence.Page{}, err
		}
		for row := range read.Each {
			page.Occurrences = append(page.Occurrences, row.ToItem(req.Scope).Public())
			after = row
		}
		if len(page.Occurrences) == limit || read.Cut() {
			page.Next = fmt.Sprintf("%d.%d.%d", n, after.At, after.Number)
			return page, nil
		}
		after = schema.OccurrenceRow{At: -1 << 63}
	}
	return page, nil
}

// listAll returns a page of a queue in the order of the numbers.
func (q *Queues) listAll(ctx context.Context, req occurrence.ListOccurrences, known laneView, after uint64, limit int) (occurrence.Page, error) {
	page := occurrence.Page{Occurrences: []occurrence.Occurrence{}}
	for key := range known.scopes {
		for more := true; more; {
			read := occurrencesAfter.Find(schema.OccurrenceRow{Queue: key, Item: queuerules.Item{Occurrence: occurrence.Occurrence{Number: after}}})
			read.Limit = limit
			if err := q.db.Read(ctx, &read.Read); err != nil {
				return occurrence.Page{}, err
			}
			more = read.Found.Len() == limit || read.Cut()
			for row := range read.Each {
				if after = row.Number; req.Trigger != "" && req.Trigger != row.Trigger {
					continue
				}
				if page.Occurrences = append(page.Occurrences, row.ToItem(req.Scope).Public()); len(page.Occurrences) == limit {
					page.Next = fmt.Sprintf("0.0.%d", after)
					return page, nil
				}
			}
			if more && read.Cut() && len(page.Occurrences) > 0 {
				page.Next = fmt.Sprintf("0.0.%d", after)
				return page, nil
			}
		}
	}
	return page, nil
}

// ReadOccurrence implements [occurrence.Queue].
func (q *Queues) ReadOccurrence(ctx context.Context, req occurrence.ReadOccurrence) (occurrence.Occurrence, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Occurrence{}, err
	}
	unknown := &occurrence.UnknownOccurrenceError{ID: req.ID}
	queue := schema.QueueByScope.Find(schema.QueueRow{Scope: req.Scope})
	if err := q.db.Read(ctx, &queue.Read); err != nil {
		return occurrence.Occurrence{}, err
	}
	for row := range queue.Each {
		number := numberByID.Find(schema.IDRow{Queue: row.Key, ID: schema.IDOf(req.ID)})
		if err := q.db.Read(ctx, &number.Read); err != nil {
			return occurrence.Occurrence{}, err
		}
		read := schema.OccurrenceAt.Find()
		for known := range number.Each {
			read.Add(schema.OccurrenceRowAt(known.Queue, known.Number))
		}
		if err := q.db.Read(ctx, &read.Read); err != nil {
			return occurrence.Occurrence{}, err
		}
		for row := range read.Each {
			all := []occurrence.Occurrence{row.ToItem(req.Scope).Public()}
			if err := q.addReceipts(ctx, req.Scope, all); err != nil {
				return occurrence.Occurrence{}, err
			}
			return all[0], nil
		}
	}
	return occurrence.Occurrence{}, unknown
}

// readJobReceipts reads what was recorded under some occurrences of a queue. Those of an application can
// have receipts in each namespace.
func readJobReceipts(ctx context.Context, db driver.Reader, scope countersign.Scope, ids ...string) ([]receipt.Receipt, error) {
	namespaces := []string{scope.Namespace}
	if scope.Application {
		namespaces = nil
		for after := ""; ; after = namespaces[len(namespaces)-1] {
			next := namespacesAfter.Find(receipt.Receipt{Key: receipt.Key{Namespace: countersign.Namespace{EventStore: scope.EventStore, Name: after}}})
			next.Limit = 1
			if err := db.Read(ctx, &next.Read); err != nil {
				return nil, err
			}
			if next.Found.Len() == 0 {
				break
			}
			namespaces = append(namespaces, next.Row(0).Key.Namespace.Name)
		}
	}
	read := schema.EffectReceiptsOf.Find()
	for _, id := range ids {
		for _, name := range namespaces {
			read.Add(receipt.Receipt{Key: receipt.Key{Namespace: countersign.Namespace{EventStore: scope.EventStore, Name: name}, Occurrence: id}})
		}
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	return read.Rows(), nil
}

// addReceipts adds their receipts to the occurrences of a queue.
func (q *Queues) addReceipts(ctx context.Context, scope countersign.Scope, all []occurrence.Occurrence) error {
	ids := make([]string, len(all))
	places := map[string]int{}
	for i, o := range all {
		ids[i] = o.ID
		places[o.ID] = i
	}
	found, err := readJobReceipts(ctx, q.db, scope, ids...)
	if err != nil {
		return err
	}
	for _, r := range found {
		i := places[r.Key.Occurrence]
		all[i].Receipts = append(all[i].Receipts, r)
	}
	for i := range all {
		if err := q.sealer.OpenReceipts(ctx, all[i].Receipts); err != nil {
			return err
		}
	}
	return nil
}

// ObserveOccurrences implements [occurrence.Operations].
func (q *Queues) ObserveOccurrences(ctx context.Context, req occurrence.ObserveOccurrences) iter.Seq2[occurrence.Snapshot, error] {
	return func(yield func(occurrence.Snapshot, error) bool) {
		if err := q.check(ctx, req.Check()); err != nil {
			yield(occurrence.Snapshot{}, err)
			return
		}
		for {
			woken, leave := q.shared.Signals.Listen(queueNotice(req.Scope.EventStore))
			s, next, err := q.snapshot(ctx, req)
			if err != nil {
				s = occurrence.Snapshot{}
			}
			if !yield(s, err) || err != nil {
				leave()
				return
			}
			err = q.shared.Pause(ctx, q.db, woken, min(next, cmp.Or(req.Period, time.Second), time.Second))
			leave()
			if err != nil {
				yield(occurrence.Snapshot{}, err)
				return
			}
		}
	}
}

// snapshot returns the unfinished occurrences, and how long it takes until another one is due.
func (q *Queues) snapshot(ctx context.Context, req occurrence.ObserveOccurrences) (s occurrence.Snapshot, next time.Duration, err error) {
	limit := cmp.Or(req.Limit, occurrence.DefaultPageLimit)
	s.Occurrences = []occurrence.Occurrence{}
	for _, state := range []occurrence.State{occurrence.InProgress, occurrence.Waiting} {
		if len(s.Occurrences) == limit {
			break
		}
		page, err := q.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: req.Scope, State: state, Limit: limit - len(s.Occurrences)})
		if err != nil {
			return s, 0, err
		}
		s.Occurrences = append(s.Occurrences, page.Occurrences...)
	}
	now, err := q.db.Now(ctx)
	if err != nil {
		return s, 0, err
	}
	s.Now, next = eventrules.Microseconds(now), time.Hour
	for _, o := range s.Occurrences {
		if wait := max(o.DueAt.Sub(s.Now), o.LeaseUntil.Sub(s.Now)); wait > 0 {
			next = min(next, wait)
		}
	}
	return s, next, q.addReceipts(ctx, req.Scope, s.Occurrences)
}

// ListQueues implements [occurrence.Operations].
func (q *Queues) ListQueues(ctx context.Context) ([]countersign.Scope, error) {
	if err := q.check(ctx, nil); err != nil {
		return nil, err
	}
	all := []countersign.Scope{}
	err := table.Each(ctx, q.db, schema.QueueTable, func(row schema.QueueRow) { all = append(all, row.Scope) })
	return all, err
}

// mostPriorities is how many priorities of a trigger are looked at for [occurrence.TriggerStatus].WaitingSince.
const mostPriorities = 10

// waitingSince returns since when the first waiting occurrence of a trigger is due.
func (q *Queues) waitingSince(ctx context.Context, lane schema.QueueTriggerRow, now time.Time) (since time.Time, err error) {
	after := schema.OccurrenceRow{Queue: lane.Queue, Item: schema.ItemOf(lane.Trigger), Phase: schema.Delayed, At: math.MinInt64}
	for range mostPriorities + 1 {
		first := agendaPage.Find(after)
		first.Limit = 1
		if err := q.db.Read(ctx, &first.Read); err != nil {
			return since, err
		}
		for row := range first.Each {
			if !row.DueAt.After(now) && (since.IsZero() || row.DueAt.Before(since)) {
				since = row.DueAt
			}
			after.At, after.Number = row.At, math.MaxInt64 // the next priority
		}
		switch {
		case after.Phase == schema.Delayed:
			after.Phase, after.At, after.Number = schema.Ready, math.MinInt64, 0
		case first.Found.Len() == 0:
			return since, nil
		}
	}
	return since, nil
}

// ReadQueue implements [occurrence.Operations].
func (q *Queues) ReadQueue(ctx context.Context, scope countersign.Scope) ([]occurrence.TriggerStatus, error) {
	if err := q.check(ctx, scope.Check()); err != nil {
		return nil, err
	}
	known, err := q.lanes(ctx, scope, nil)
	if err != nil {
		return nil, err
	}
	all := []occurrence.TriggerStatus{}
	for _, lane := range known.lanes {
		status := occurrence.TriggerStatus{Trigger: lane.Trigger, Settings: queuerules.WithDefaults(lane.Settings), Counts: map[occurrence.State]int{}}
		var reads []*driver.Read
		var states []occurrence.State
		for state, phases := range phasesOf {
			read := agendaPhases.Find()
			read.Limit = occurrence.MaxCount
			for _, p := range phases {
				read.Add(schema.OccurrenceRow{Queue: lane.Queue, Item: schema.ItemOf(lane.Trigger), Phase: p})
			}
			reads, states = append(reads, &read.Read), append(states, state)
		}
		if err := q.db.Read(ctx, reads...); err != nil {
			return nil, err
		}
		for i, read := range reads {
			if n := read.Found.Len(); n > 0 {
				status.Counts[states[i]] = min(n, occurrence.MaxCount)
			}
		}
		if status.Counts[occurrence.Waiting] > 0 {
			now, err := q.db.Now(ctx)
			if err == nil {
				status.WaitingSince, err = q.waitingSince(ctx, lane, now)
			}
			if err != nil {
				return nil, err
			}
		}
		if len(status.Counts) > 0 || status.Settings != queuerules.WithDefaults(occurrence.Settings{}) {
			all = append(all, status)
		}
	}
	return all, nil
}

// countAgain is more leases than a trigger can have, so that the next claim counts them.
const countAgain = math.MaxInt32 / 2

// seal.keyOf returns the key of the queue that was read. If it does not exist, created is its new row.
func (q *Queues) keyOf(queue *table.Read[schema.QueueRow], scope countersign.Scope, now time.Time) (key int64, created *table.Write[schema.QueueRow]) {
	created = schema.QueueTable.Insert()
	if known := queue.Rows(); len(known) > 0 {
		return known[0].Key, created
	}
	key = txn.NewKey(now)
	created.Add(schema.QueueRow{Key: key, Scope: scope})
	return key, created
}

// ConfigureTrigger implements [occurrence.Operations].
func (q *Queues) ConfigureTrigger(ctx context.Context, req occurrence.ConfigureTrigger) (occurrence.Settings, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Settings{}, err
	}
	var settings occurrence.Settings
	err := q.change(ctx, "configure", func(ctx context.Context, tx driver.Tx) error {
		queue, revision := schema.QueueByScope.Find(schema.QueueRow{Scope: req.Scope}), newestRevision.Find(schema.TriggerRow{EventStore: req.Scope.EventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: req.Trigger}}})
		revision.Limit = 1
		if err := tx.Read(ctx, &queue.Read, &revision.Read); err != nil {
			return err
		}
		if revision.Found.Len() == 0 {
			return &occurrence.UnknownTriggerError{EventStore: req.Scope.EventStore, Trigger: req.Trigger}
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		key, created := q.keyOf(queue, req.Scope, now)
		lane := schema.QueueTriggerRow{Queue: key, Trigger: req.Trigger}
		before := lockLane.Find(lane)
		if err := tx.Read(ctx, &before.Read); err != nil {
			return err
		}
		write := schema.QueueTriggerTable.Insert
		for row := range before.Each {
			lane, write = row, schema.QueueTriggerTable.Put
		}
		lane.AttemptLimit, lane.LiveLeases = cmp.Or(req.AttemptLimit, lane.AttemptLimit), cmp.Or(req.LiveLeases, lane.LiveLeases)
		switch {
		case req.Pause:
			lane.Paused = occurrence.Act{Operator: req.Operator, Reason: req.Reason, At: eventrules.Microseconds(now)}
		case req.Resume:
			lane.Paused = occurrence.Act{}
		}
		lane.Leases = countAgain
		settings = queuerules.WithDefaults(lane.Settings)
		tx.Notify(queueNotice(req.Scope.EventStore))
		writes := []driver.Write{created.Write, write(lane).Write}
		if req.Operator != "" {
			action := "configure"
			if req.Pause {
				action = "pause"
			} else if req.Resume {
				action = "resume"
			}
			writes = append(writes, acts.Record(now, req.Operator, req.Reason, action, countersign.NewSubject(countersign.TriggerSubject, req.Scope.EventStore, req.Scope.Namespace, req.Trigger)))
		}
		return tx.Write(ctx, writes...)
	})
	if err != nil {
		return occurrence.Settings{}, err
	}
	q.changed(queueNotice(req.Scope.EventStore))
	return settings, nil
}

// ExpireWorker implements [occurrence.Operations].
func (q *Queues) ExpireWorker(ctx context.Context, req occurrence.ExpireWorker) (count int, err error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return 0, err
	}
	known, err := q.lanes(ctx, req.Scope, nil)
	if err != nil {
		return 0, err
	}
	err = q.change(ctx, "expire worker", func(ctx context.Context, tx driver.Tx) error {
		count = 0
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		held := heldPlaces.Find()
		all, own := agendaWorkers.Find(), lockNumber.Find()
		for _, lane := range known.lanes {
			all.Add(schema.OccurrenceRow{Queue: lane.Queue, Item: schema.ItemOf(lane.Trigger), Phase: schema.Leased})
			held.Add(lane.HeldAt(now))
		}
		if err := tx.Read(ctx, &all.Read, &held.Read); err != nil {
			return err
		}
		for _, row := range slices.Concat(all.Rows(), held.Rows()) {
			if row.Worker == req.Worker {
				own.Add(row)
			}
		}
		if err := tx.Read(ctx, &own.Read); err != nil {
			return err
		}
		now, err = tx.Now(ctx) // the locks may have taken long
		if err != nil {
			return err
		}
		now = eventrules.Microseconds(now)
		moved := schema.OccurrenceTable.Update(moveOccurrence)
		for row := range own.Each {
			i := row.ToItem(known.scopes[row.Queue])
			switch {
			case i.Worker != req.Worker:
			case i.HeldUntil.After(now):
				i.HeldUntil = time.Time{}
				moved.Add(schema.NewOccurrenceRow(row.Queue, i, now))
			case i.State == occurrence.InProgress && i.LeaseUntil.After(now):
				i.LeaseUntil = now
				moved.Add(schema.NewOccurrenceRow(row.Queue, i, now))
				count++
			}
		}
		tx.Notify(queueNotice(req.Scope.EventStore))
		return tx.Write(ctx, moved.Write)
	})
	if err != nil {
		return 0, err
	}
	q.changed(queueNotice(req.Scope.EventStore))
	return count, nil
}

// PruneOccurrences implements [occurrence.Operations].
func (q *Queues) PruneOccurrences(ctx context.Context, req occurrence.PruneOccurrences) (count int, err error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return 0, err
	}
	known, err := q.lanes(ctx, req.Scope, nil)
	if err != nil {
		return 0, err
	}
	const most = 1_000
	limit := cmp.Or(req.Limit, most)
	err = q.change(ctx, "prune", func(ctx context.Context, tx driver.Tx) error {
		count = 0
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		old := agenda.Find()
		old.Limit = limit
		for _, lane := range known.lanes {
			old.Add(schema.OccurrenceRow{Queue: lane.Queue, Item: schema.ItemOf(lane.Trigger), Phase: phasesOf[req.State][0]})
		}
		if err := tx.Read(ctx, &old.Read); err != nil {
			return err
		}
		rows := slices.DeleteFunc(old.Rows(), func(r schema.OccurrenceRow) bool { return r.At > now.Add(-req.Age).UnixMicro() })
		slices.SortFunc(rows, func(a, b schema.OccurrenceRow) int {
			return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.Number, b.Number))
		})
		held := lockEnded.Find(rows[:min(limit, len(rows))]...) // else somebody can drop the namespace before the write
		if err := tx.Read(ctx, &held.Read); err != nil {
			return err
		}
		cut := schema.OccurrenceTable.Update(pruneOccurrence)
		for row := range held.Each {
			if count++; row.Phase < schema.Pruned { // else another process has just pruned it
				row.Phase += schema.Pruned
				row.At = row.EndedAt.UnixMicro()
				cut.Add(row)
			}
		}
		return tx.Write(ctx, cut.Write)
	})
	if err != nil {
		return 0, err
	}
	return count, nil
}
