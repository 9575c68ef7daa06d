package engine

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
	"github.com/countersign/countersign/trigger"
)

var (
	agendaPage = occurrenceTable.query("queue_key trigger_id phase", "at number").with(func(q *driver.Query) {
		q.Merged, q.MaxBytes = true, occurrence.MaxPageBytes
	})
	occurrencesAfter = occurrenceTable.query("queue_key", "number").with(func(q *driver.Query) { q.MaxBytes = occurrence.MaxPageBytes })
	agendaPhases     = agenda.show("phase")
	agendaWorkers    = occurrenceTable.query("queue_key trigger_id phase", "").show("queue_key number at worker")
	lockNumber       = occurrenceAt.locked()
	lockEnded        = lockNumber.show("queue_key number trigger_id phase at order_key ended_at")
	pruneOccurrence  = occurrenceTable.setting("trigger_id phase at order_key payload last_error ended_at")
	namespacesAfter  = effectReceiptTable.query("event_store", "namespace").show("event_store namespace")
)

// phasesOf are the phases of each state, in the order in which a list has them.
var phasesOf = map[occurrence.State][]phase{
	occurrence.Waiting: {ready, delayed}, occurrence.InProgress: {leased}, occurrence.Quarantined: {quarantined},
	occurrence.Completed: {completed, completed + pruned}, occurrence.Cancelled: {cancelled, cancelled + pruned},
}

// ListOccurrences implements [occurrence.Operations].
func (q *Queues) ListOccurrences(ctx context.Context, req occurrence.ListOccurrences) (occurrence.Page, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Page{}, err
	}
	phases, first, after := phasesOf[req.State], 0, occurrenceRow{at: -1 << 63}
	if req.After != "" {
		if _, err := fmt.Sscanf(req.After, "%d.%d.%d", &first, &after.at, &after.Number); err != nil {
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
		read := agendaPage.find()
		read.Limit = limit - len(page.Occurrences)
		for _, lane := range known.lanes {
			if req.Trigger == "" || req.Trigger == lane.Trigger {
				read.add(occurrenceRow{Queue: lane.Queue, phase: phases[n], at: after.at, Item: queuerules.Item{Occurrence: occurrence.Occurrence{Trigger: lane.Trigger, Number: after.Number}}})
			}
		}
		if err := q.db.Read(ctx, &read.Read); err != nil {
			return occurrence.Page{}, err
		}
		for row := range read.each {
			page.Occurrences = append(page.Occurrences, row.item(req.Scope).Public())
			after = row
		}
		if len(page.Occurrences) == limit || read.Cut() {
			page.Next = fmt.Sprintf("%d.%d.%d", n, after.at, after.Number)
			return page, nil
		}
		after = occurrenceRow{at: -1 << 63}
	}
	return page, nil
}

// listAll returns a page of a queue in the order of the numbers.
func (q *Queues) listAll(ctx context.Context, req occurrence.ListOccurrences, known laneView, after uint64, limit int) (occurrence.Page, error) {
	page := occurrence.Page{Occurrences: []occurrence.Occurrence{}}
	for key := range known.scopes {
		for more := true; more; {
			read := occurrencesAfter.find(occurrenceRow{Queue: key, Item: queuerules.Item{Occurrence: occurrence.Occurrence{Number: after}}})
			read.Limit = limit
			if err := q.db.Read(ctx, &read.Read); err != nil {
				return occurrence.Page{}, err
			}
			more = read.Found.Len() == limit || read.Cut()
			for row := range read.each {
				if after = row.Number; req.Trigger != "" && req.Trigger != row.Trigger {
					continue
				}
				if page.Occurrences = append(page.Occurrences, row.item(req.Scope).Public()); len(page.Occurrences) == limit {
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
	queue := queueByScope.find(queueRow{Scope: req.Scope})
	if err := q.db.Read(ctx, &queue.Read); err != nil {
		return occurrence.Occurrence{}, err
	}
	for row := range queue.each {
		number := numberByID.find(idRow{Queue: row.Key, ID: idOf(req.ID)})
		if err := q.db.Read(ctx, &number.Read); err != nil {
			return occurrence.Occurrence{}, err
		}
		read := occurrenceAt.find()
		for known := range number.each {
			read.add(rowAt(known.Queue, known.Number))
		}
		if err := q.db.Read(ctx, &read.Read); err != nil {
			return occurrence.Occurrence{}, err
		}
		for row := range read.each {
			all := []occurrence.Occurrence{row.item(req.Scope).Public()}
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
			next := namespacesAfter.find(receipt.Receipt{Key: receipt.Key{Namespace: countersign.Namespace{EventStore: scope.EventStore, Name: after}}})
			next.Limit = 1
			if err := db.Read(ctx, &next.Read); err != nil {
				return nil, err
			}
			if next.Found.Len() == 0 {
				break
			}
			namespaces = append(namespaces, next.row(0).Key.Namespace.Name)
		}
	}
	read := effectReceiptsOf.find()
	for _, id := range ids {
		for _, name := range namespaces {
			read.add(receipt.Receipt{Key: receipt.Key{Namespace: countersign.Namespace{EventStore: scope.EventStore, Name: name}, Occurrence: id}})
		}
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	return read.rows(), nil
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
		if err := q.sealer.openReceipts(ctx, all[i].Receipts); err != nil {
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
			woken, leave := q.shared.signals.listen(queueNotice(req.Scope.EventStore))
			s, next, err := q.snapshot(ctx, req)
			if err != nil {
				s = occurrence.Snapshot{}
			}
			if !yield(s, err) || err != nil {
				leave()
				return
			}
			err = q.shared.pause(ctx, q.db, woken, min(next, cmp.Or(req.Period, time.Second), time.Second))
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
	err := each(ctx, q.db, queueTable, func(row queueRow) { all = append(all, row.Scope) })
	return all, err
}

// mostPriorities is how many priorities of a trigger are looked at for [occurrence.TriggerStatus].WaitingSince.
const mostPriorities = 10

// waitingSince returns since when the first waiting occurrence of a trigger is due.
func (q *Queues) waitingSince(ctx context.Context, lane laneRow, now time.Time) (since time.Time, err error) {
	after := occurrenceRow{Queue: lane.Queue, Item: itemOf(lane.Trigger), phase: delayed, at: math.MinInt64}
	for range mostPriorities + 1 {
		first := agendaPage.find(after)
		first.Limit = 1
		if err := q.db.Read(ctx, &first.Read); err != nil {
			return since, err
		}
		for row := range first.each {
			if !row.DueAt.After(now) && (since.IsZero() || row.DueAt.Before(since)) {
				since = row.DueAt
			}
			after.at, after.Number = row.at, math.MaxInt64 // the next priority
		}
		switch {
		case after.phase == delayed:
			after.phase, after.at, after.Number = ready, math.MinInt64, 0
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
			read := agendaPhases.find()
			read.Limit = occurrence.MaxCount
			for _, p := range phases {
				read.add(occurrenceRow{Queue: lane.Queue, Item: itemOf(lane.Trigger), phase: p})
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

// keyOf returns the key of the queue that was read. If it does not exist, created is its new row.
func (q *Queues) keyOf(queue *reading[queueRow], scope countersign.Scope, now time.Time) (key int64, created *writing[queueRow]) {
	created = queueTable.insert()
	if known := queue.rows(); len(known) > 0 {
		return known[0].Key, created
	}
	key = newKey(now)
	created.add(queueRow{key, scope})
	return key, created
}

// ConfigureTrigger implements [occurrence.Operations].
func (q *Queues) ConfigureTrigger(ctx context.Context, req occurrence.ConfigureTrigger) (occurrence.Settings, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return occurrence.Settings{}, err
	}
	var settings occurrence.Settings
	err := q.change(ctx, "configure", func(ctx context.Context, tx driver.Tx) error {
		queue, revision := queueByScope.find(queueRow{Scope: req.Scope}), newestRevision.find(triggerRow{EventStore: req.Scope.EventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: req.Trigger}}})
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
		lane := laneRow{Queue: key, Trigger: req.Trigger}
		before := lockLane.find(lane)
		if err := tx.Read(ctx, &before.Read); err != nil {
			return err
		}
		write := laneTable.insert
		for row := range before.each {
			lane, write = row, laneTable.put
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
			writes = append(writes, recordAct(now, req.Operator, req.Reason, action, countersign.NewSubject(countersign.TriggerSubject, req.Scope.EventStore, req.Scope.Namespace, req.Trigger)))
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
		held := heldPlaces.find()
		all, own := agendaWorkers.find(), lockNumber.find()
		for _, lane := range known.lanes {
			all.add(occurrenceRow{Queue: lane.Queue, Item: itemOf(lane.Trigger), phase: leased})
			held.add(lane.heldAt(now))
		}
		if err := tx.Read(ctx, &all.Read, &held.Read); err != nil {
			return err
		}
		for _, row := range slices.Concat(all.rows(), held.rows()) {
			if row.Worker == req.Worker {
				own.add(row)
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
		moved := occurrenceTable.write(moveOccurrence)
		for row := range own.each {
			i := row.item(known.scopes[row.Queue])
			switch {
			case i.Worker != req.Worker:
			case i.HeldUntil.After(now):
				i.HeldUntil = time.Time{}
				moved.add(newOccurrenceRow(row.Queue, i, now))
			case i.State == occurrence.InProgress && i.LeaseUntil.After(now):
				i.LeaseUntil = now
				moved.add(newOccurrenceRow(row.Queue, i, now))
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
		old := agenda.find()
		old.Limit = limit
		for _, lane := range known.lanes {
			old.add(occurrenceRow{Queue: lane.Queue, Item: itemOf(lane.Trigger), phase: phasesOf[req.State][0]})
		}
		if err := tx.Read(ctx, &old.Read); err != nil {
			return err
		}
		rows := slices.DeleteFunc(old.rows(), func(r occurrenceRow) bool { return r.at > now.Add(-req.Age).UnixMicro() })
		slices.SortFunc(rows, func(a, b occurrenceRow) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.Number, b.Number)) })
		held := lockEnded.find(rows[:min(limit, len(rows))]...) // else somebody can drop the namespace before the write
		if err := tx.Read(ctx, &held.Read); err != nil {
			return err
		}
		cut := occurrenceTable.write(pruneOccurrence)
		for row := range held.each {
			if count++; row.phase < pruned { // else another process has just pruned it
				row.phase += pruned
				row.at = row.EndedAt.UnixMicro()
				cut.add(row)
			}
		}
		return tx.Write(ctx, cut.Write)
	})
	if err != nil {
		return 0, err
	}
	return count, nil
}
