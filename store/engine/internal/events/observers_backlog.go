package events

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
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

// The backlog has an age for the partitions that keep failing. Under [eventlog.Outage] they are never quarantined, so
// only their age can raise the alarm.
//
// A partition doesn't store when it began to fail. Its attempts stop at [eventlog.MaxRetries] and its retry time moves
// on, so an age that is derived from those would rise and fall. Instead, attempts at that cap are the proof that the
// partition has failed for [timeToCap], and its age is then that of its first unhandled event. Neither changes until
// that event is handled, or an operator acts.

const (
	// timeToCap is the sum of the delays before the attempt number [eventlog.MaxRetries], about nine minutes.
	timeToCap = eventlog.FirstRetry * (1<<(eventlog.MaxRetries-1) - 1)

	// recentMove is for how long an owner's move can explain that its attempts are below the cap. It covers the delay
	// until the retry that sees the move, then [timeToCap], and the time that slow attempts take.
	recentMove = 3 * eventlog.LongestRetry
)

var failingOwners = table.With(schema.OwnerByID, table.Show(moveColumns))

// A failure is a partition that has failed and is tried again.
type failure struct {
	backlog   *observerBacklog
	partition schema.PartitionRow

	// These are zero if they are unknown, as after an erasure.
	first time.Time // of the first unhandled event or record
	last  time.Time // of the owner's latest record; only for a projection
}

// findLastingFailures notes the age of each partition that has kept failing for [timeToCap]. It reads nothing while
// no partition fails.
func findLastingFailures(ctx context.Context, db driver.Reader, backlogs []*observerBacklog, now time.Time) error {
	var ofLogs, ofFeed []*failure
	for _, b := range backlogs {
		for _, p := range b.partitions {
			switch {
			case p.Quarantined || p.Attempts == 0: // an operator's task, or no failure
			case b.readsFeed():
				ofFeed = append(ofFeed, &failure{backlog: b, partition: p})
			case p.Attempts >= eventlog.MaxRetries:
				ofLogs = append(ofLogs, &failure{backlog: b, partition: p})
			}
		}
	}
	if err := readFailedEvents(ctx, db, ofLogs); err != nil {
		return err
	}
	if err := readFailedRecords(ctx, db, ofFeed); err != nil {
		return err
	}
	for _, f := range slices.Concat(ofLogs, ofFeed) {
		subject := partitionSubject(f.backlog.row.State.Key, f.partition.Source)
		switch {
		case f.partition.Attempts >= eventlog.MaxRetries:
			f.backlog.noteWaiting(f.waitingSince(now), subject)
		case f.isOfBusyOwner(now):
			f.backlog.noteWaiting(f.backlog.notBeforeCreation(f.first, now), subject)
		}
	}
	return nil
}

// waitingSince returns the time of the first unhandled event. If that is unknown, or if its writer has chosen a time
// that is too late to be true, the result is the least that the partition has waited.
func (f *failure) waitingSince(now time.Time) time.Time {
	latest := now.Add(-timeToCap)
	if f.first.IsZero() || f.first.After(latest) {
		return latest
	}
	return f.first
}

// isOfBusyOwner reports whether a projection has had an owner's record for [timeToCap], while the owner's later commits
// have kept its attempts below the cap. Each move gives the owner a new number in the feed, which restarts its
// attempts. Without this rule, a busy owner would never raise the alarm, and each commit of a quiet one would end it.
//
// The rule is also true if the projection was stopped or is being rebuilt, and has only just tried that record. So the
// record keeps the age that it had as a part of the projection's lag, which leaves out the time before the projection
// was created. That begins no alarm.
func (f *failure) isOfBusyOwner(now time.Time) bool {
	if f.first.IsZero() || !f.last.After(f.first) || now.Sub(f.last) > recentMove {
		return false
	}
	return now.Sub(f.backlog.notBeforeCreation(f.first, now)) >= timeToCap
}

// readFailedEvents sets the times of failures in logs.
func readFailedEvents(ctx context.Context, db driver.Reader, failures []*failure) error {
	if len(failures) == 0 {
		return nil
	}
	byEvent := map[eventKey][]*failure{}
	events := table.Find(eventTimes)
	for _, f := range failures {
		key := eventKey{f.backlog.sequence.Key, f.partition.From}
		if byEvent[key] == nil {
			events.Add(schema.EventRow{Sequence: key.sequence, Recorded: eventlog.Recorded{Number: key.number}})
		}
		byEvent[key] = append(byEvent[key], f)
	}
	if err := db.Read(ctx, &events.Read); err != nil {
		return err
	}
	for event := range events.Each {
		for _, f := range byEvent[eventKey{event.Sequence, event.Number}] {
			f.first = event.Occurred
		}
	}
	return nil
}

// readFailedRecords sets the times of failures in the feed, whose partitions are owners.
func readFailedRecords(ctx context.Context, db driver.Reader, failures []*failure) error {
	if len(failures) == 0 {
		return nil
	}
	byOwner := map[string][]*failure{}
	owners := table.Find(failingOwners)
	for _, f := range failures {
		id := f.partition.Source
		if byOwner[id] == nil {
			owners.Add(schema.OwnerRow{ID: id})
		}
		byOwner[id] = append(byOwner[id], f)
	}
	if err := db.Read(ctx, &owners.Read); err != nil {
		return err
	}
	var found []*failure
	var firsts, lasts []*pendingMove // in the order of found
	for owner := range owners.Each {
		for _, f := range byOwner[owner.ID] {
			first := &pendingMove{backlog: f.backlog, owner: owner}
			if !checkpoints.IsProjection(f.backlog.row.State.Key) { // it has no checkpoints, and sees only the latest position
				first.through = max(owner.Position, 1) - 1
			}
			last := &pendingMove{backlog: f.backlog, owner: owner, through: max(owner.Position, 1) - 1}
			if owner.Closed != 0 { // the closing is its last move
				last.through = owner.Position
			}
			found = append(found, f)
			firsts = append(firsts, first)
			lasts = append(lasts, last)
		}
	}
	if err := applyCheckpoints(ctx, db, firsts); err != nil {
		return err
	}
	times, err := readMoveTimes(ctx, db, slices.Concat(firsts, lasts))
	if err != nil {
		return err
	}
	for i, f := range found {
		f.first = times[firsts[i].next()]
		f.last = times[lasts[i].next()]
	}
	return nil
}
