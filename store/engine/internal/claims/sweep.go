package claims

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	queueTriggersAfter = table.NewQuery(schema.QueueTriggerTable, "", "queue_key trigger_id", table.Show("queue_key trigger_id"))
	orderKeysAfter     = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id", "order_key", table.Show("queue_key number trigger_id order_key phase at"))
)

// The size of one step of the sweep.
const (
	sweptTriggers = 128 // whose first jobs it compares with the wake index
	orderedAtOnce = 32  // triggers whose order keys it checks
	orderKeyPage  = 64  // jobs that it reads of each of these; it skips the rest of a key
	orderKeyReads = 4   // how many such pages
)

// orderRounds is the time between the beginnings of two rounds through the order keys, at least.
const orderRounds = 15 * time.Second

// A jobSweep finds the jobs that older releases have hidden from claims: those that are missing from the wake index, and those
// that stay blocked although the jobs before them have ended. Claims carry out its steps.
//
// The first round of a process has no pauses while there is nothing else to claim. So a program that ends when nothing is due has
// seen everything.
type jobSweep struct {
	mu   sync.Mutex // is held during a step; nobody waits for it
	pace jobqueue.Pace

	// lastTrigger is the cursor of the comparison with the wake index, which only large scopes need. It is zero between rounds.
	lastTrigger schema.QueueTriggerKey
	// hasSeenAll says that this cursor has reached the end at least once.
	hasSeenAll bool
	// orderKeys has the triggers that the current round through the order keys has not finished, each with the last key checked.
	orderKeys map[schema.QueueTriggerKey]string
	// lastRound is when that round began. It is zero if the next one must not wait.
	lastRound jobqueue.Pace
	// isFirstRoundDone says that both checks were complete once. It is never reset.
	isFirstRoundDone bool

	// times shares the steps, but no claim waits for its first round.
	times timeSweep
}

// sweepWhileBusy carries out a step if there was none for long, because each claim has found work.
func (cl *Claimer) sweepWhileBusy(ctx context.Context, state *scopeState) error {
	s := &state.sweep
	if !s.mu.TryLock() {
		return nil
	}
	defer s.mu.Unlock()
	if s.pace.Ended.IsZero() {
		s.pace = jobqueue.PaceAfter(time.Now(), time.Time{})
	}
	if time.Since(s.pace.Ended) < 5*s.pace.Pause {
		return nil
	}
	now, err := cl.handle.DB.Now(ctx)
	if err != nil {
		return err
	}
	_, err = cl.sweepStep(ctx, state, now)
	return err
}

// sweepWhileIdle carries out a step if one is due. It reports whether the claim must search again before it returns nothing.
func (cl *Claimer) sweepWhileIdle(ctx context.Context, state *scopeState) (searchAgain bool, err error) {
	s := &state.sweep
	if !s.mu.TryLock() {
		return false, nil
	}
	defer s.mu.Unlock()
	now, err := cl.handle.DB.Now(ctx)
	if err != nil {
		return false, err
	}
	if state.takeStranded() {
		s.lastRound = jobqueue.Pace{}
	} else if s.isFirstRoundDone && !s.pace.HasWaited(s.pace.Pause, now) {
		return false, nil
	}
	hasFound, err := cl.sweepStep(ctx, state, now)
	return hasFound || !s.isFirstRoundDone, err
}

// sweepStep checks the next triggers and order keys, and reports whether it has found a due job. The caller holds the lock of the sweep.
func (cl *Claimer) sweepStep(ctx context.Context, state *scopeState, now time.Time) (hasFound bool, err error) {
	s := &state.sweep
	began := time.Now()
	defer func() { s.pace = jobqueue.PaceAfter(began, now) }()
	if err := cl.sweepTimes(ctx, state, now); err != nil {
		return false, err
	}
	view := state.view.Last()
	if view.IsLarge() && (s.isFirstRoundDone || !s.hasSeenAll) {
		hasFound, err = cl.sweepTriggers(ctx, state, view.OnlyQueue(state.scope), now)
		if err != nil {
			return false, err
		}
	}
	if len(s.orderKeys) == 0 && (!s.isFirstRoundDone || s.lastRound.HasWaited(orderRounds, now)) {
		s.orderKeys = state.takeOrdered()
		s.lastRound = jobqueue.PaceAfter(began, now)
	}
	unblocked, err := cl.sweepOrderKeys(ctx, state.scope, s.orderKeys)
	if err != nil {
		return false, err
	}
	if len(s.orderKeys) == 0 && (!view.IsLarge() || (s.hasSeenAll && !state.hasOrdered())) {
		s.isFirstRoundDone = true
	}
	return hasFound || unblocked > 0, nil
}

// sweepTriggers compares the first jobs of the next triggers with the wake index. queue is the only one to check, or 0.
func (cl *Claimer) sweepTriggers(ctx context.Context, state *scopeState, queue int64, now time.Time) (hasFound bool, err error) {
	s := &state.sweep
	page := table.Find(queueTriggersAfter, schema.QueueTriggerRow{Queue: max(queue, s.lastTrigger.Queue), Trigger: s.lastTrigger.Trigger})
	page.Limit = sweptTriggers
	if err := cl.handle.DB.Read(ctx, &page.Read); err != nil {
		return false, err
	}
	rows := slices.DeleteFunc(page.Rows(), func(row schema.QueueTriggerRow) bool { return queue != 0 && row.Queue != queue })
	var last schema.QueueTriggerKey
	if len(rows) == sweptTriggers {
		last = rows[sweptTriggers-1].Key()
	}
	var keys []schema.QueueTriggerKey
	var queues []int64
	for _, row := range rows {
		keys = append(keys, row.Key())
		queues = append(queues, row.Queue)
	}
	scopes, err := jobqueue.ScopesOf(ctx, cl.handle.DB, state.scope, queues)
	if err != nil {
		return false, err
	}
	read := findHeads(jobqueue.ViewOf(scopes, rows).Triggers, shortcut{})
	if err := cl.handle.DB.Read(ctx, &read.Read); err != nil {
		return false, err
	}
	s.lastTrigger = last
	s.hasSeenAll = s.hasSeenAll || len(keys) < sweptTriggers
	heads := read.Rows()
	for _, row := range heads {
		state.clock.noteJob(row, now)
	}
	state.noteOrdered(heads)
	return state.noteUnindexed(keys, heads, now), nil
}

// sweepOrderKeys checks the next order keys of some triggers, and deletes the triggers that have no more. It returns the number of
// jobs that it has unblocked.
func (cl *Claimer) sweepOrderKeys(ctx context.Context, scope countersign.Scope, lastKeys map[schema.QueueTriggerKey]string) (int, error) {
	var suspects []schema.OccurrenceRow
	for range orderKeyReads {
		if len(lastKeys) == 0 {
			break
		}
		found, err := cl.readBlockedFirsts(ctx, lastKeys)
		if err != nil {
			return 0, err
		}
		suspects = append(suspects, found...)
	}
	stranded, err := cl.findStranded(ctx, suspects)
	if err != nil || len(stranded) == 0 {
		return 0, err
	}
	unblocked := 0
	err = jobqueue.Change(ctx, cl.handle.DB, "claim", func(ctx context.Context, tx driver.Tx) (err error) {
		locked := table.Find(jobqueue.LockEntryIfFree, stranded...)
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		unblocked, err = jobqueue.Unblock(ctx, tx, scope.EventStore, locked.Rows())
		return err
	})
	if err != nil {
		return 0, err
	}
	cl.handle.Changed(jobqueue.Notice(scope.EventStore))
	return unblocked, nil
}

// readBlockedFirsts reads a page after each of some last keys, and moves these on. It returns the first ready jobs that are blocked.
func (cl *Claimer) readBlockedFirsts(ctx context.Context, lastKeys map[schema.QueueTriggerKey]string) (blocked []schema.OccurrenceRow, err error) {
	triggers := slices.SortedFunc(maps.Keys(lastKeys), schema.QueueTriggerKey.Compare)
	triggers = triggers[:min(len(triggers), orderedAtOnce)]
	read := table.Find(orderKeysAfter)
	read.Limit = orderKeyPage
	for _, t := range triggers {
		copy(read.LookUps.Add(), []any{t.Queue, t.Trigger, lastKeys[t]}) // in a typed row, an empty key would be no value
	}
	if err := cl.handle.DB.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	counts := map[schema.QueueTriggerKey]int{}
	for row := range read.Each {
		t := row.QueueTrigger()
		counts[t]++
		if row.OrderKey != lastKeys[t] && row.IsBlocked() {
			blocked = append(blocked, row)
		}
		lastKeys[t] = row.OrderKey
	}
	for _, t := range triggers {
		if counts[t] < orderKeyPage {
			delete(lastKeys, t)
		}
	}
	return blocked, nil
}

// findStranded returns those of the first ready jobs that have no delayed or leased job before them.
func (cl *Claimer) findStranded(ctx context.Context, firstReady []schema.OccurrenceRow) ([]schema.OccurrenceRow, error) {
	if len(firstReady) == 0 {
		return nil, nil
	}
	others := table.Find(jobqueue.FirstOfOrder)
	others.Limit = 1
	for _, row := range firstReady {
		for _, phase := range []schema.Phase{schema.Delayed, schema.Leased} {
			row.Phase = phase
			others.Add(row)
		}
	}
	if err := cl.handle.DB.Read(ctx, &others.Read); err != nil {
		return nil, err
	}
	type queueKey struct {
		trigger schema.QueueTriggerKey
		key     string
	}
	var firsts map[queueKey]uint64
	for row := range others.Each {
		key := queueKey{row.QueueTrigger(), row.OrderKey}
		if first, ok := firsts[key]; !ok || row.Number < first {
			txn.Put(&firsts, key, row.Number)
		}
	}
	return slices.DeleteFunc(firstReady, func(row schema.OccurrenceRow) bool {
		first, ok := firsts[queueKey{row.QueueTrigger(), row.OrderKey}]
		return ok && first < row.Number
	}), nil
}
