package events

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	partitionOf = table.NewQuery(schema.PartitionTable, "observer_key source", "")

	// setState leaves the names alone, because SQLite would write their index again.
	setState = table.Setting(&schema.ObserverTable.Table, "next replay_before incarnation fence holder lease_until paged_next")
)

// ClaimObserver implements [eventlog.Observers].
func (e *Events) ClaimObserver(ctx context.Context, req eventlog.ClaimObserver) (eventlog.ObserverState, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.ObserverState{}, err
	}
	plan, err := e.observe(ctx, eventlog.OpClaimObserver, req.Key, nil, nil, func(s eventrules.ObserverSlice) (eventrules.ObserverPlan, error) {
		if s.State != nil && e.leases.IsAbandoned(s.State.Key.Name, s.State.LeaseUntil, eventlog.MaxLease, s.Now) {
			ended := *s.State
			ended.LeaseUntil = s.Now
			s.State = &ended
		}
		return eventrules.DecideObserverClaim(s, req)
	})
	return plan.State, err
}

// SaveObserver implements [eventlog.Observers].
func (e *Events) SaveObserver(ctx context.Context, req eventlog.SaveObserver) (eventlog.ObserverState, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.ObserverState{}, err
	}
	if movesOnlyFeedCursor(req) && e.sharing.isOn() {
		return e.saveFeedCursor(ctx, req)
	}
	sources := make([]string, len(req.Partitions))
	for i, p := range req.Partitions {
		sources[i] = p.Source
	}
	plan, err := e.observe(ctx, eventlog.OpSaveObserver, req.Key, sources, nil, func(s eventrules.ObserverSlice) (eventrules.ObserverPlan, error) {
		return eventrules.DecideObserverSave(s, req)
	})
	return plan.State, err
}

// RetryPartition implements [eventlog.Observers].
func (e *Events) RetryPartition(ctx context.Context, req eventlog.RetryPartition) (eventlog.Partition, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Partition{}, err
	}
	if req.Skip && checkpoints.IsProjection(req.Key) {
		return eventlog.Partition{}, errSkipInProjection
	}
	key := req.Key.Named()
	action := "retry"
	if req.Skip {
		action = "skip"
	}
	subject := partitionSubject(key, req.Source)
	record := func(now time.Time) driver.Write {
		return acts.Record(now, req.Operator, req.Reason, action, subject)
	}
	plan, err := e.observe(ctx, eventlog.OpRetryPartition, req.Key, []string{req.Source}, record, func(s eventrules.ObserverSlice) (eventrules.ObserverPlan, error) {
		return eventrules.DecidePartitionRetry(s, req)
	})
	if err != nil {
		return eventlog.Partition{}, err
	}
	e.wake(req.Key.Sequence)
	return plan.Put[0], nil
}

func partitionSubject(key eventlog.ObserverKey, source string) countersign.Subject {
	q := key.Sequence
	return countersign.NewSubject(countersign.PartitionSubject, q.Namespace.EventStore, q.Namespace.Name, q.Name, key.Name, source)
}

// ReplayObserver implements [eventlog.Observers].
func (e *Events) ReplayObserver(ctx context.Context, req eventlog.ReplayObserver) (eventlog.ObserverState, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.ObserverState{}, err
	}
	if checkpoints.IsProjection(req.Key) {
		return eventlog.ObserverState{}, errReplayOfProjection
	}
	var sources []string
	if req.Source != "" {
		sources = []string{req.Source}
	}
	var record func(now time.Time) driver.Write
	if req.Operator != "" {
		record = func(now time.Time) driver.Write {
			return acts.Record(now, req.Operator, req.Reason, "replay", partitionSubject(req.Key.Named(), req.Source))
		}
	}
	plan, err := e.observe(ctx, eventlog.OpReplayObserver, req.Key, sources, record, func(s eventrules.ObserverSlice) (eventrules.ObserverPlan, error) {
		return eventrules.DecideObserverReplay(s, req)
	})
	if err == nil {
		e.wake(req.Key.Sequence)
	}
	return plan.State, err
}

// observe locks and reads an observer and some of its partitions, asks the rule, and writes its
// plan. record is nil, or returns the act of an operator.
func (e *Events) observe(ctx context.Context, op string, key eventlog.ObserverKey, sources []string, record func(now time.Time) driver.Write,
	rule func(eventrules.ObserverSlice) (eventrules.ObserverPlan, error),
) (plan eventrules.ObserverPlan, err error) {
	key = key.Named()
	var row *schema.ObserverRow
	err = e.change(ctx, op, key.Sequence, func(ctx context.Context, tx driver.Tx) error {
		observer := table.Find(schema.LockObserver, schema.ObserverRow{State: eventlog.ObserverState{Key: key}})
		slice, err := lockObservers(ctx, tx, observer, key.Sequence)
		if err != nil {
			return err
		}
		row = nil
		if observer.Found.Len() > 0 {
			row = new(observer.Row(0))
			slice.State = stateOf(row)
			if slice.Partitions, err = readPartitionsOf(ctx, tx, row.Key, sources); err != nil {
				return err
			}
		}
		now := slice.Now
		plan, err = rule(slice)
		if err != nil || !plan.Writes {
			return err
		}
		if row == nil && checkpoints.IsProjection(key) {
			if err := reserveProjection(ctx, tx, key); err != nil {
				return err
			}
		}
		write := table.Update(schema.ObserverTable, setState)
		if row == nil {
			row = &schema.ObserverRow{Key: e.keyMaker.NewKey(now, key.Sequence.Namespace.EventStore, key.Sequence.Namespace.Name)}
			write = table.Insert(schema.ObserverTable)
		}
		*row = withState(*row, plan.State)
		row.State.Key = key
		write.Add(*row)
		gone := table.Delete(schema.PartitionTable)
		put := table.Put(schema.PartitionTable)
		skipped := table.Put(schema.SkipTable)
		for _, source := range plan.Delete {
			gone.Add(schema.PartitionRow{Observer: row.Key, Partition: eventlog.Partition{Source: source}})
		}
		for _, p := range plan.Put {
			put.Add(schema.PartitionRow{Observer: row.Key, Partition: p})
		}
		for _, p := range plan.Skipped {
			skipped.Add(schema.PartitionRow{Observer: row.Key, Partition: p})
		}
		writes := []driver.Write{write.Write, gone.Write, put.Write, skipped.Write}
		if record != nil {
			writes = append(writes, record(now))
		}
		return tx.Write(ctx, writes...)
	})
	if err != nil {
		return eventrules.ObserverPlan{}, err
	}
	if row != nil && !e.isJoined {
		e.keepObserver(*row)
	}
	return plan, nil
}

// lockObservers carries out the locking read of some observers of a sequence. It returns the slice that they have in
// common: the sequence's end, which the same round trip reads, and the time.
func lockObservers(
	ctx context.Context, tx driver.Tx, observers *table.Read[schema.ObserverRow], name eventlog.Sequence,
) (slice eventrules.ObserverSlice, err error) {
	sequence := table.Find(schema.SequenceByName, schema.SequenceRow{Sequence: name})
	if err := tx.Read(ctx, &observers.Read, &sequence.Read); err != nil {
		return slice, err
	}
	for row := range sequence.Each {
		slice.Tail = row.Next
	}
	now, err := tx.Now(ctx)
	slice.Now = eventrules.Microseconds(now)
	return slice, err
}

// readPartitionsOf returns the partitions that an observer has for some sources.
func readPartitionsOf(
	ctx context.Context, tx driver.Tx, observer int64, sources []string,
) (map[string]eventlog.Partition, error) {
	bySource := make(map[string]eventlog.Partition, len(sources))
	if len(sources) == 0 {
		return bySource, nil
	}
	partitions := table.Find(partitionOf)
	for _, source := range sources {
		partitions.Add(schema.PartitionRow{Observer: observer, Partition: eventlog.Partition{Source: source}})
	}
	if err := tx.Read(ctx, &partitions.Read); err != nil {
		return nil, err
	}
	for row := range partitions.Each {
		bySource[row.Source] = row.Partition
	}
	return bySource, nil
}

// stateOf returns the state of an observer as the rules see it, or nil if there is no row.
func stateOf(row *schema.ObserverRow) *eventlog.ObserverState {
	if row == nil {
		return nil
	}
	state := row.State
	state.Next = row.PagedCursor()
	return &state
}

// withState is the inverse of [stateOf].
func withState(row schema.ObserverRow, state eventlog.ObserverState) schema.ObserverRow {
	row.State = state
	if row.PagedNext > 0 {
		return row.WithPagedCursor()
	}
	return row
}

var (
	lockCursor  = table.NewQuery(schema.ObserverTable, "observer_key", "", table.Locked, table.Show("next replay_before fence"))
	eventNumber = table.NewQuery(schema.EventTable, "sequence_key number", "", table.Show("number"))
	moveCursor  = table.Setting(&schema.ObserverTable.Table, "next")
)

// DeferCursor moves an observer's cursor past an event, in the transaction that has handled that event. It reads
// nothing, and sends its write with the commit. It returns false if it can't do so, and has then done nothing.
//
// The commit fails, and the transaction runs again, unless [Events.SaveObserver] would have moved the cursor too: the
// observer must still have the fence and the cursor of known, and the event must exist, which it may not after a
// restore. Unlike that method, it leaves the lease to its renewals.
func DeferCursor(ctx context.Context, e *Events, known eventlog.ObserverState, event uint64) (bool, error) {
	name := known.Key.Named()
	if name.Sequence == Feed || known.ReplayBefore > 0 || event < known.Next {
		return false, nil
	}
	observer, hasObserver := txn.RecallKey(e.rows, schema.LockObserver, schema.ObserverRow{State: eventlog.ObserverState{Key: name}})
	sequence, hasSequence := txn.RecallKey(e.rows, schema.LockSequence, schema.SequenceRow{Sequence: name.Sequence})
	if !hasObserver || !hasSequence {
		return false, nil
	}
	row := schema.ObserverRow{Key: observer, State: known}
	handled := schema.EventRow{Sequence: sequence, Recorded: eventlog.Recorded{Number: event}}
	assumed := []*driver.Read{txn.Assume(lockCursor, row), txn.Assume(eventNumber, handled)}
	row.State.Next = event + 1
	return txn.Defer(ctx, e.db, assumed, table.Update(schema.ObserverTable, moveCursor, row).Write)
}

// keepObserver caches the row of an observer, so that [DeferCursor] knows its key.
func (e *Events) keepObserver(row schema.ObserverRow) {
	if row.State.Key.Sequence != Feed {
		e.rows.Keep(txn.CachedRow{Query: &schema.LockObserver.Query, Row: table.Put(schema.ObserverTable, row).Rows.Row(0)})
	}
}

var (
	partitionsAfter = table.NewQuery(schema.PartitionTable, "observer_key", "source", table.MaxBytes(eventlog.MaxPageBytes))
	skipsAfter      = table.NewQuery(schema.SkipTable, "observer_key", "source next")
	skipsOf         = table.NewQuery(schema.SkipTable, "observer_key source", "next")
)

// readObserver returns an observer's row, or nil.
func readObserver(ctx context.Context, r driver.Reader, q *table.Query[schema.ObserverRow], key eventlog.ObserverKey) (*schema.ObserverRow, error) {
	read := table.Find(q, schema.ObserverRow{State: eventlog.ObserverState{Key: key}})
	if err := r.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.Each {
		now, err := r.Now(ctx)
		row.State.Now = eventrules.Microseconds(now)
		return &row, err
	}
	return nil, nil
}

// ReadObserver implements [eventlog.Observers].
func (e *Events) ReadObserver(ctx context.Context, key eventlog.ObserverKey) (eventlog.ObserverState, error) {
	if err := e.check(ctx, key.Check()); err != nil {
		return eventlog.ObserverState{}, err
	}
	row, err := readObserver(ctx, e.db, schema.ObserverByName, key.Named())
	if err != nil {
		return eventlog.ObserverState{}, err
	}
	if row == nil {
		return eventlog.ObserverState{}, &eventlog.UnknownObserverError{Observer: key.Named()}
	}
	row.State.Next = row.Cursor()
	return row.State, nil
}

// ReadPartitions implements [eventlog.Observers].
func (e *Events) ReadPartitions(ctx context.Context, req eventlog.ReadPartitions) ([]eventlog.Partition, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	limit := cmp.Or(req.Limit, eventlog.DefaultPageLimit)
	all := []eventlog.Partition{}
	row, err := readObserver(ctx, e.db, schema.ObserverByName, req.Key.Named())
	if err != nil || row == nil {
		return all, err
	}
	if req.Skipped {
		all, _, err = e.findSkipped(ctx, row.Key, req, limit)
		return all, err
	}
	for after := req.After; ; { // those that are not due are read, too
		q := partitionsAfter
		place := eventlog.Partition{Source: after}
		if req.Source != "" {
			q = partitionOf
			place.Source = req.Source
		}
		found, more, err := findPartitions(ctx, e, q, schema.PartitionRow{Observer: row.Key, Partition: place}, limit)
		if err != nil {
			return nil, err
		}
		for _, p := range found {
			isWaiting := p.RetryAt.After(row.State.Now) && !clockjump.IsAhead(p.RetryAt.Add(-eventlog.LongestRetry), row.State.Now)
			if req.Due && (p.Quarantined || isWaiting) {
				continue
			}
			all = append(all, p)
			if len(all) == limit {
				return all, nil
			}
		}
		if !more || req.Source != "" {
			return all, nil
		}
		after = found[len(found)-1].Source
	}
}

func (e *Events) findSkipped(ctx context.Context, observer int64, req eventlog.ReadPartitions, limit int) (all []eventlog.Partition, more bool, err error) {
	after := eventlog.Partition{Source: req.After, From: req.AfterEvent}
	if req.Source == "" {
		return findPartitions(ctx, e, skipsAfter, schema.PartitionRow{Observer: observer, Partition: after}, limit)
	}
	if after.Source != req.Source {
		after.Source = req.Source
		after.From = math.MaxUint64 // the first page: below 0 is -1
	}
	return findPartitions(ctx, e, skipsOf, schema.PartitionRow{Observer: observer, Partition: after}, limit)
}

// findPartitions returns a page, and whether there can be more.
func findPartitions(ctx context.Context, e *Events, q *table.Query[schema.PartitionRow], place schema.PartitionRow, limit int) (all []eventlog.Partition, more bool, err error) {
	read := table.Find(q, place)
	read.Limit = limit
	if err := e.db.Read(ctx, &read.Read); err != nil {
		return nil, false, err
	}
	all = make([]eventlog.Partition, read.Found.Len())
	for i, row := range read.Rows() {
		all[i] = row.Partition
	}
	return all, len(all) == limit || read.Read.Cut(), nil
}

// errDropOfProjection refuses to leave a projection's checkpoints without their observer.
var errDropOfProjection = &countersign.MalformedError{Field: "observer", Reason: "is that of a projection: call DropProjection, which also deletes its checkpoints"}

// DropObserver implements [eventlog.ObserverDropper].
func (e *Events) DropObserver(ctx context.Context, req eventlog.DropObserver) error {
	if err := e.check(ctx, req.Check()); err != nil {
		return err
	}
	if checkpoints.IsProjection(req.Key) {
		return errDropOfProjection
	}
	key := req.Key.Named()
	return e.change(ctx, eventlog.OpDropObserver, key.Sequence, func(ctx context.Context, tx driver.Tx) error {
		observer, err := lockIdleObserver(ctx, tx, key)
		if err != nil {
			return err
		}
		if observer == nil {
			return &eventlog.UnknownObserverError{Observer: key}
		}
		if err := deleteObserver(ctx, tx, observer.Key); err != nil || req.Operator == "" {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		return tx.Write(ctx, acts.Record(now, req.Operator, req.Reason, "drop", partitionSubject(key, "")))
	})
}

// lockIdleObserver returns an observer, or nil if there is none. If a runner holds it, the error is an [*eventlog.ObserverHeldError].
func lockIdleObserver(ctx context.Context, tx driver.Tx, key eventlog.ObserverKey) (*schema.ObserverRow, error) {
	observer, err := readObserver(ctx, tx, schema.LockObserver, key)
	if err != nil || observer == nil {
		return nil, err
	}
	if state := observer.State; state.Holder != "" && state.Now.Before(state.LeaseUntil) {
		return nil, &eventlog.ObserverHeldError{Observer: key, Holder: state.Holder, Until: state.LeaseUntil}
	}
	return observer, nil
}

// deleteObserver deletes the row of a locked observer, and all that belongs to it.
func deleteObserver(ctx context.Context, tx driver.Tx, key int64) error {
	for _, t := range []*driver.Table{&schema.PartitionTable.Table, &schema.SkipTable.Table, &schema.ObserverTable.Table} {
		if _, err := tx.DeleteAll(ctx, t, key); err != nil {
			return err
		}
	}
	return nil
}
