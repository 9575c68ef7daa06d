package jobs

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	queueTriggersAfter = schema.QueueTriggerTable.Query("", "queue_key trigger_id").Show("queue_key trigger_id")
	orderKeysAfter     = schema.OccurrenceTable.Query("queue_key trigger_id", "order_key").Show("queue_key number trigger_id order_key phase at")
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

// A pace spaces the steps of a sweep. They come a second apart, and take at most a fiftieth of the time.
type pace struct {
	ended     time.Time // of the last step, by the process's clock
	storeTime time.Time // the same by the store's, which a test can advance
	pause     time.Duration
}

func paceAfter(began, storeTime time.Time) pace {
	return pace{ended: time.Now(), storeTime: storeTime, pause: max(time.Second, 50*time.Since(began))}
}

func (p pace) hasWaited(pause time.Duration, storeTime time.Time) bool {
	return time.Since(p.ended) >= pause || storeTime.Sub(p.storeTime) >= pause
}

// A jobSweep finds the jobs that older releases have hidden from claims: those that are missing from the wake index, and those
// that stay blocked although the jobs before them have ended. Claims carry out its steps.
//
// The first round of a process has no pauses while there is nothing else to claim. So a program that ends when nothing is due has
// seen everything.
type jobSweep struct {
	mu   sync.Mutex // is held during a step; nobody waits for it
	pace pace

	lastTrigger    schema.QueueTriggerKey            // the next step goes on behind it
	orderKeys      map[schema.QueueTriggerKey]string // the triggers that are being checked, with the last key that was
	lastRound      pace                              // through the order keys
	hasSeenAll     bool                              // triggers, once
	isPastFirstRun bool
}

// sweepWhileBusy carries out a step if there was none for long, because each claim has found work.
func (q *Queues) sweepWhileBusy(ctx context.Context, state *scopeState) error {
	s := &state.jobs
	if !s.mu.TryLock() {
		return nil
	}
	defer s.mu.Unlock()
	if s.pace.ended.IsZero() {
		s.pace = paceAfter(time.Now(), time.Time{})
	}
	if time.Since(s.pace.ended) < 5*s.pace.pause {
		return nil
	}
	now, err := q.db.Now(ctx)
	if err != nil {
		return err
	}
	_, err = q.sweepStep(ctx, state, now)
	return err
}

// sweepWhileIdle carries out a step if one is due. It reports whether the claim must look again before it gives up.
func (q *Queues) sweepWhileIdle(ctx context.Context, state *scopeState) (lookAgain bool, err error) {
	s := &state.jobs
	if !s.mu.TryLock() {
		return false, nil
	}
	defer s.mu.Unlock()
	now, err := q.db.Now(ctx)
	if err != nil {
		return false, err
	}
	if state.takeStranded() {
		s.lastRound = pace{}
	} else if s.isPastFirstRun && !s.pace.hasWaited(s.pace.pause, now) {
		return false, nil
	}
	hasFound, err := q.sweepStep(ctx, state, now)
	return hasFound || !s.isPastFirstRun, err
}

// sweepStep reports whether it has found a due job.
func (q *Queues) sweepStep(ctx context.Context, state *scopeState, now time.Time) (hasFound bool, err error) {
	s := &state.jobs
	began := time.Now()
	defer func() { s.pace = paceAfter(began, now) }()
	view := state.lastView()
	if view.isLarge() && (s.isPastFirstRun || !s.hasSeenAll) {
		hasFound, err = q.sweepTriggers(ctx, state, view.onlyQueue(state.scope), now)
		if err != nil {
			return false, err
		}
	}
	if len(s.orderKeys) == 0 && (!s.isPastFirstRun || s.lastRound.hasWaited(orderRounds, now)) {
		s.orderKeys = state.takeOrdered()
		s.lastRound = paceAfter(began, now)
	}
	unblocked, err := q.sweepOrderKeys(ctx, state.scope, s.orderKeys)
	if err != nil {
		return false, err
	}
	if len(s.orderKeys) == 0 && (!view.isLarge() || s.hasSeenAll && !state.hasOrdered()) {
		s.isPastFirstRun = true
	}
	return hasFound || unblocked > 0, nil
}

// sweepTriggers looks at the first jobs of the next triggers. queue is the only one to look at, or 0.
func (q *Queues) sweepTriggers(ctx context.Context, state *scopeState, queue int64, now time.Time) (hasFound bool, err error) {
	s := &state.jobs
	page := queueTriggersAfter.Find(schema.QueueTriggerRow{Queue: max(queue, s.lastTrigger.Queue), Trigger: s.lastTrigger.Trigger})
	page.Limit = sweptTriggers
	if err := q.db.Read(ctx, &page.Read); err != nil {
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
	scopes, err := q.scopesOf(ctx, state.scope, queues)
	if err != nil {
		return false, err
	}
	read := findHeads(viewOf(scopes, rows).queueTriggers, shortcut{})
	if err := q.db.Read(ctx, &read.Read); err != nil {
		return false, err
	}
	s.lastTrigger = last
	s.hasSeenAll = s.hasSeenAll || len(keys) < sweptTriggers
	heads := read.Rows()
	state.noteOrdered(heads)
	return state.noteUnindexed(keys, heads, now), nil
}

// sweepOrderKeys checks the next order keys of some triggers, and deletes the triggers that have no more. It returns the number of
// jobs that it has unblocked.
func (q *Queues) sweepOrderKeys(ctx context.Context, scope countersign.Scope, lastKeys map[schema.QueueTriggerKey]string) (int, error) {
	var suspects []schema.OccurrenceRow
	for range orderKeyReads {
		if len(lastKeys) == 0 {
			break
		}
		found, err := q.readBlockedFirsts(ctx, lastKeys)
		if err != nil {
			return 0, err
		}
		suspects = append(suspects, found...)
	}
	stranded, err := q.findStranded(ctx, suspects)
	if err != nil || len(stranded) == 0 {
		return 0, err
	}
	unblocked := 0
	err = q.change(ctx, "claim", func(ctx context.Context, tx driver.Tx) (err error) {
		locked := lockPlace.Find(stranded...)
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		unblocked, err = unblock(ctx, tx, scope.EventStore, locked.Rows())
		return err
	})
	if err != nil {
		return 0, err
	}
	q.changed(queueNotice(scope.EventStore))
	return unblocked, nil
}

// readBlockedFirsts reads a page behind each of some last keys, and moves these on. It returns the first ready jobs that are blocked.
func (q *Queues) readBlockedFirsts(ctx context.Context, lastKeys map[schema.QueueTriggerKey]string) (blocked []schema.OccurrenceRow, err error) {
	triggers := slices.SortedFunc(maps.Keys(lastKeys), schema.QueueTriggerKey.Compare)
	triggers = triggers[:min(len(triggers), orderedAtOnce)]
	read := orderKeysAfter.Find()
	read.Limit = orderKeyPage
	for _, t := range triggers {
		copy(read.LookUps.Add(), []any{t.Queue, t.Trigger, lastKeys[t]}) // in a typed row, an empty key would be no value
	}
	if err := q.db.Read(ctx, &read.Read); err != nil {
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
func (q *Queues) findStranded(ctx context.Context, firstReady []schema.OccurrenceRow) ([]schema.OccurrenceRow, error) {
	if len(firstReady) == 0 {
		return nil, nil
	}
	others := firstOfOrder.Find()
	others.Limit = 1
	for _, row := range firstReady {
		for _, phase := range []schema.Phase{schema.Delayed, schema.Leased} {
			row.Phase = phase
			others.Add(row)
		}
	}
	if err := q.db.Read(ctx, &others.Read); err != nil {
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
