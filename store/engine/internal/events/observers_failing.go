package events

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// This file gives an age to the partitions that keep failing. Under [eventlog.Outage] they are never quarantined, so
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
