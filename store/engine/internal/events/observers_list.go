package events

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	partitionStates = table.NewQuery(schema.PartitionTable, "observer_key", "", table.Show("observer_key source next attempts quarantined retry_at"))
	eventTimes      = table.NewQuery(schema.EventTable, "sequence_key number", "", table.Show("sequence_key number occurred"))
)

// countedMoves is how many owners that have moved, and have no number in the feed yet, are added to a lag.
const countedMoves = 10_000

// An observerBacklog is what waits for one observer.
type observerBacklog struct {
	row      schema.ObserverRow
	sequence schema.SequenceRow // zero if it has no events yet
	status   eventlog.ObserverStatus
	detail   inspect.ObserverDetail

	partitions []schema.PartitionRow
}

// ListObservers implements [eventlog.Observers].
func (e *Events) ListObservers(ctx context.Context) ([]eventlog.ObserverStatus, error) {
	if err := e.check(ctx, nil); err != nil {
		return nil, err
	}
	backlogs, err := readBacklogs(ctx, e.db)
	if err != nil {
		return nil, err
	}
	all := make([]eventlog.ObserverStatus, len(backlogs))
	for i, b := range backlogs {
		all[i] = b.status
	}
	return all, nil
}

// ReadDetailedBacklog returns the observers of an [inspect.Backlog].
func ReadDetailedBacklog(ctx context.Context, db driver.Reader) ([]inspect.ObserverBacklog, error) {
	backlogs, err := readBacklogs(ctx, db)
	if err != nil || len(backlogs) == 0 {
		return nil, err
	}
	if err := findWaitingSince(ctx, db, backlogs); err != nil {
		return nil, err
	}
	all := make([]inspect.ObserverBacklog, len(backlogs))
	for i, b := range backlogs {
		all[i] = inspect.ObserverBacklog{ObserverStatus: b.status, Detail: b.detail}
	}
	return all, nil
}

// readBacklogs returns all observers with their lags and partitions, the greatest lag first.
func readBacklogs(ctx context.Context, db driver.Reader) ([]*observerBacklog, error) {
	var observers []schema.ObserverRow
	if err := table.Each(ctx, db, schema.ObserverTable, func(row schema.ObserverRow) { observers = append(observers, row) }); err != nil {
		return nil, err
	}
	sequences := table.Find(schema.SequenceByName)
	moved := table.Find(anyMoved)
	moved.Limit = countedMoves
	partitions := table.Find(partitionStates)
	partitions.Limit = eventlog.MaxPageLimit // of each observer
	byName := map[eventlog.Sequence]schema.SequenceRow{}
	for _, o := range observers {
		partitions.Add(schema.PartitionRow{Observer: o.Key})
		name := o.State.Key.Sequence
		if _, isAsked := byName[name]; isAsked {
			continue
		}
		byName[name] = schema.SequenceRow{}
		sequences.Add(schema.SequenceRow{Sequence: name})
		if name == Feed {
			moved.Add(schema.OwnerRow{Moved: 1})
		}
	}
	if err := db.Read(ctx, &sequences.Read, &moved.Read, &partitions.Read); err != nil {
		return nil, err
	}
	for s := range sequences.Each {
		byName[s.Sequence] = s
	}
	all := make([]*observerBacklog, len(observers))
	byKey := map[int64]*observerBacklog{}
	for i, o := range observers {
		b := &observerBacklog{row: o, sequence: byName[o.State.Key.Sequence]}
		b.status = eventlog.ObserverStatus{Key: o.State.Key, Holder: o.State.Holder, Lag: max(b.sequence.Next, o.Cursor()) - o.Cursor()}
		b.detail = inspect.ObserverDetail{Cursor: o.Cursor(), HasCursor: true}
		if b.readsFeed() { // only readers give numbers to owners, so the feed does not grow while all of them are dead
			b.status.Lag += uint64(moved.Found.Len()) //nolint:gosec // it is a length
			b.detail.IsCut = moved.Found.Len() == countedMoves
		}
		all[i] = b
		byKey[o.Key] = b
	}
	for p := range partitions.Each {
		byKey[p.Observer].addPartition(p)
	}
	slices.SortStableFunc(all, func(a, b *observerBacklog) int { return cmp.Compare(b.status.Lag, a.status.Lag) })
	return all, nil
}

func (b *observerBacklog) readsFeed() bool { return b.row.State.Key.Sequence == Feed }

func (b *observerBacklog) addPartition(p schema.PartitionRow) {
	b.partitions = append(b.partitions, p)
	b.detail.IsCut = b.detail.IsCut || len(b.partitions) == eventlog.MaxPageLimit
	switch {
	case p.Quarantined:
		b.status.Quarantined++
	case p.Attempts > 0:
		b.status.Retrying++
	}
}

// findWaitingSince sets since when each observer has had something to do.
func findWaitingSince(ctx context.Context, db driver.Reader, backlogs []*observerBacklog) error {
	now, err := db.Now(ctx)
	if err != nil {
		return err
	}
	var ofFeed []*observerBacklog
	byEvent := map[eventKey][]*observerBacklog{}
	events := table.Find(eventTimes)
	for _, b := range backlogs {
		state := b.row.State
		b.detail.HasRunner = state.Holder != "" && state.LeaseUntil.After(now)
		for _, p := range b.partitions {
			if !p.Quarantined && !p.RetryAt.After(now) {
				b.noteWaiting(p.RetryAt, partitionSubject(state.Key, p.Source))
			}
		}
		switch {
		case b.status.Lag == 0:
		case b.row.Cursor() < state.ReplayBefore: // the time of the replay is not stored, and those of its events say nothing
			b.noteWaiting(b.stoppedAt(now), "")
		case b.readsFeed():
			ofFeed = append(ofFeed, b)
		default:
			key := eventKey{b.sequence.Key, b.row.Cursor()}
			if byEvent[key] == nil {
				events.Add(schema.EventRow{Sequence: key.sequence, Recorded: eventlog.Recorded{Number: key.number}})
			}
			byEvent[key] = append(byEvent[key], b)
		}
	}
	if err := db.Read(ctx, &events.Read); err != nil {
		return err
	}
	for event := range events.Each {
		for _, b := range byEvent[eventKey{event.Sequence, event.Number}] {
			since := event.Occurred
			if since.After(now) { // its writer has chosen that time
				since = b.stoppedAt(now)
			}
			b.noteWaiting(b.notBeforeCreation(since, now), "")
		}
	}
	if err := findLastingFailures(ctx, db, backlogs, now); err != nil {
		return err
	}
	return findOldestMoves(ctx, db, ofFeed, now)
}

type eventKey struct {
	sequence int64
	number   uint64
}

// stoppedAt returns when the observer's last runner has given it back or lost it, or now if one holds it.
func (b *observerBacklog) stoppedAt(now time.Time) time.Time {
	if b.row.State.LeaseUntil.After(now) {
		return now
	}
	return b.row.State.LeaseUntil
}

// notBeforeCreation keeps the history before an observer out of its age. Its first fence is the time of its creation in microseconds,
// and each claim adds one.
func (b *observerBacklog) notBeforeCreation(since, now time.Time) time.Time {
	created := time.UnixMicro(int64(min(b.row.State.Fence, math.MaxInt64))).UTC()
	if created.After(now) {
		created = now
	}
	if created.After(since) {
		return created
	}
	return since
}

func (b *observerBacklog) noteWaiting(since time.Time, item countersign.Subject) {
	if b.detail.Since.IsZero() || since.Before(b.detail.Since) {
		b.detail.Since = since
		b.detail.Oldest = item
	}
}
