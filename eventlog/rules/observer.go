package rules

import (
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/repeat"
)

// An ObserverSlice is what a store has read of an observer, in the transaction that
// will write: its row, and the partitions that the request names.
type ObserverSlice struct {
	State      *eventlog.ObserverState // nil: the observer does not exist
	Partitions map[string]eventlog.Partition
	Tail       uint64    // the number that the sequence's next event gets
	Now        time.Time // the store's clock, in microseconds
}

// An ObserverPlan is what a store writes for an observer: its row, the partitions to
// insert or replace, and those to delete. No partition is in both lists.
type ObserverPlan struct {
	Writes bool
	State  eventlog.ObserverState
	Put    []eventlog.Partition
	Delete []string // sources

	Skipped []eventlog.Partition // the events that an operator skips: see [eventlog.ReadPartitions]
}

// DecideObserverClaim decides a [eventlog.ClaimObserver]. The fence grows with each claim,
// also of the same holder: a save that it has sent under an earlier claim can still arrive,
// and could release the observer that it holds now.
//
// The first fence of a new observer is the store's time in microseconds. So an
// observer that was dropped with its namespace and created again has another fence,
// and the old holder can't write to it.
func DecideObserverClaim(s ObserverSlice, req eventlog.ClaimObserver) (ObserverPlan, error) {
	if s.State == nil && req.MustExist {
		return ObserverPlan{}, &eventlog.UnknownObserverError{Observer: req.Key.Named()}
	}
	state := eventlog.ObserverState{Key: req.Key.Named(), Next: req.StartAt, Fence: uint64(max(s.Now.UnixMicro(), 1)) - 1}
	if s.State != nil {
		state = *s.State
	}
	if state.Holder != "" && state.Holder != req.Holder && s.Now.Before(state.LeaseUntil) {
		return ObserverPlan{}, &eventlog.ObserverHeldError{Observer: state.Key, Holder: state.Holder, Until: state.LeaseUntil}
	}
	if state.Fence == countersign.MaxInteger {
		return ObserverPlan{}, errNoFenceLeft
	}
	state.Fence++
	state.Holder, state.LeaseUntil, state.Now = req.Holder, leaseEnd(s.Now, req.Lease), s.Now
	return ObserverPlan{Writes: true, State: state}, nil
}

var errNoFenceLeft = &countersign.MalformedError{Field: "observer's fence", Reason: "has no values left"}

// leaseEnd applies the default and the limits of a request's lease.
func leaseEnd(now time.Time, lease time.Duration) time.Time {
	if lease == 0 {
		lease = eventlog.DefaultLease
	}
	return Microseconds(now.Add(max(min(lease, eventlog.MaxLease), time.Microsecond)))
}

// DecideObserverSave decides a [eventlog.SaveObserver].
//
// Of a source without a partition, all events below the cursor were handled. Of a source
// with one, all events below its From were handled, except that a replay delivers those
// between the cursor and From again. So each progress shows whether it is news.
func DecideObserverSave(s ObserverSlice, req eventlog.SaveObserver) (ObserverPlan, error) {
	if s.State == nil {
		return ObserverPlan{}, &eventlog.UnknownObserverError{Observer: req.Key.Named()}
	}
	if s.State.Fence != req.Fence {
		return ObserverPlan{}, &eventlog.StaleObserverError{Observer: s.State.Key, Fence: req.Fence, Current: s.State.Fence}
	}
	plan := ObserverPlan{Writes: true, State: *s.State}
	plan.State.Next, plan.State.Now = max(s.State.Next, req.Next), s.Now
	if req.Incarnation != 0 {
		plan.State.Incarnation = req.Incarnation
	}
	if plan.State.LeaseUntil = leaseEnd(s.Now, req.Lease); req.Release {
		plan.State.Holder, plan.State.LeaseUntil = "", Microseconds(s.Now)
	}
	if plan.State.Next > max(s.State.Next, s.Tail) { // as a runner does that has not noticed a restore
		return ObserverPlan{}, &eventlog.AheadError{Sequence: s.State.Key.Sequence, From: plan.State.Next, Next: s.Tail}
	}
	if plan.State.Next >= plan.State.ReplayBefore {
		plan.State.ReplayBefore = 0 // the replay is complete
	}
	for _, progress := range req.Partitions {
		p, exists := s.Partitions[progress.Source]
		if !exists {
			p = eventlog.Partition{Source: progress.Source, From: s.State.Next, ReplayBefore: s.State.ReplayBefore, RetryAt: Microseconds(s.Now)}
		}
		if progress.From < p.From && progress.From < s.State.Next || progress.Done && !exists {
			continue // it is late
		}
		if progress.From > max(p.From, s.State.Next, s.Tail) {
			return ObserverPlan{}, &eventlog.AheadError{Sequence: s.State.Key.Sequence, From: progress.From, Next: s.Tail}
		}
		p = updatePartition(p, progress, s.Now)
		if progress.Done && p.From >= plan.State.Next && plan.State.ReplayBefore == 0 {
			plan.Delete = append(plan.Delete, progress.Source)
		} else {
			plan.Put = append(plan.Put, p)
		}
	}
	return plan, nil
}

// updatePartition returns the partition after an attempt to handle its events.
func updatePartition(p eventlog.Partition, progress eventlog.PartitionProgress, now time.Time) eventlog.Partition {
	attempts := p.Attempts
	if progress.From != p.From {
		attempts = 0 // another event fails now
	} else if !progress.Failed {
		return p
	}
	if progress.Failed && progress.Attempt != 0 && progress.Attempt != attempts+1 {
		return p // counted before, or an operator has retried the partition meanwhile
	}
	p.Attempts = attempts
	// During a replay, a partition can fail at an event before its old position. The
	// events in between were handled once, so mark them as replayed.
	if progress.From < p.From {
		p.ReplayBefore = max(p.ReplayBefore, p.From)
	}
	p.From = progress.From
	if !progress.Failed {
		p.RetryAt, p.LastError, p.Quarantined = Microseconds(now), "", false
		return p
	}
	if p.Attempts++; progress.Outage {
		p.Attempts = min(p.Attempts, eventlog.MaxRetries)
	}
	p.LastError = repeat.ErrorText(progress.Error, eventlog.MaxErrorBytes)
	p.RetryAt = Microseconds(now.Add(repeat.Delay(p.Attempts, eventlog.FirstRetry, eventlog.LongestRetry)))
	p.Quarantined = p.Quarantined || p.Attempts > eventlog.MaxRetries // only RetryPartition ends a quarantine
	return p
}

// DecidePartitionRetry decides a [eventlog.RetryPartition]. The partition is due at
// once, and has all its attempts again.
func DecidePartitionRetry(s ObserverSlice, req eventlog.RetryPartition) (ObserverPlan, error) {
	if s.State == nil {
		return ObserverPlan{}, &eventlog.UnknownObserverError{Observer: req.Key.Named()}
	}
	p, ok := s.Partitions[req.Source]
	failing := p.Attempts > 0 || p.LastError != "" // the text stays after an operator's retry
	if !ok || req.Skip && (!failing || p.From != req.Event) {
		return ObserverPlan{}, &eventlog.NotFailedError{Observer: s.State.Key, Source: req.Source}
	}
	plan := ObserverPlan{Writes: true, State: *s.State}
	p.Operator, p.OperatorAt, p.Reason = req.Operator, Microseconds(s.Now), req.Reason
	if req.Skip {
		plan.Skipped = []eventlog.Partition{p}
		p.From, p.LastError = p.From+1, ""
	}
	p.Quarantined, p.Attempts, p.RetryAt = false, 0, Microseconds(s.Now)
	plan.Put = []eventlog.Partition{p}
	return plan, nil
}

// DecideObserverReplay decides a [eventlog.ReplayObserver]. The fence grows, so that
// the current holder can't move the cursor forward again. It must claim first. It keeps its
// lease: its handlers may still run, so nobody else may begin.
//
// A replay of everything leaves failed partitions as they are, since their remaining
// events were never handled. A replay of one partition makes it due at once, with all
// its attempts, unless it is quarantined.
func DecideObserverReplay(s ObserverSlice, req eventlog.ReplayObserver) (ObserverPlan, error) {
	if s.State == nil {
		return ObserverPlan{}, &eventlog.UnknownObserverError{Observer: req.Key.Named()}
	}
	if req.From > s.State.Next {
		return ObserverPlan{}, &countersign.MalformedError{Field: "replay", Reason: fmt.Sprintf("begins at %d, after the cursor: events would be left out", req.From)}
	}
	if s.State.Fence == countersign.MaxInteger {
		return ObserverPlan{}, errNoFenceLeft
	}
	plan := ObserverPlan{Writes: true, State: *s.State}
	plan.State.Fence++
	plan.State.Now = s.Now
	if req.Source == "" {
		plan.State.ReplayBefore = max(plan.State.ReplayBefore, plan.State.Next)
		plan.State.Next = req.From
		return plan, nil
	}
	p, ok := s.Partitions[req.Source]
	if !ok {
		p = eventlog.Partition{Source: req.Source, From: s.State.Next, ReplayBefore: s.State.ReplayBefore}
	}
	p.ReplayBefore = max(p.ReplayBefore, p.From)
	p.From = min(p.From, req.From)
	if !p.Quarantined {
		p.Attempts, p.LastError, p.RetryAt = 0, "", Microseconds(s.Now)
	}
	plan.Put = []eventlog.Partition{p}
	return plan, nil
}
