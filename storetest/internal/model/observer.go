package model

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
)

// observer is an observer with the partitions that are set aside, and the events that operators have
// skipped.
type observer struct {
	State      eventlog.ObserverState
	Partitions map[string]eventlog.Partition
	Skipped    []eventlog.Partition
}

func (m *Model) askObserver(req any) Answer {
	if r, ok := req.(eventlog.ClaimObserver); ok {
		return m.claim(r)
	}
	if r, ok := req.(eventlog.ReadPartitions); ok {
		return Answer{Value: m.listPartitions(r)}
	}
	var key eventlog.ObserverKey
	switch r := req.(type) {
	case eventlog.SaveObserver:
		key = r.Key.Named()
	case eventlog.RetryPartition:
		key = r.Key.Named()
	case eventlog.ReplayObserver:
		key = r.Key.Named()
	case eventlog.ObserverKey:
		key = r.Named()
	}
	known := m.Observers[key]
	if known == nil {
		return Answer{Err: &eventlog.UnknownObserverError{Observer: key}}
	}
	o := &observer{known.State, maps.Clone(known.Partitions), known.Skipped}
	var value any
	var err error
	switch r := req.(type) {
	case eventlog.SaveObserver:
		err = o.save(r, uint64(len(m.Events[key.Sequence])), m.Now())
	case eventlog.RetryPartition:
		value, err = o.retry(r, m.Now())
	case eventlog.ReplayObserver:
		err = o.replay(r, m.Now())
	}
	if err != nil {
		return Answer{Err: err}
	}
	m.Observers[key] = o
	if value == nil {
		value = o.at(m.Now())
	}
	return Answer{Value: value}
}

// at returns the state that a call must return at this time.
func (o *observer) at(now time.Time) eventlog.ObserverState {
	state := o.State
	state.Now = now
	return state
}

// leaseEnd returns when a lease ends that is requested now.
func leaseEnd(now time.Time, d time.Duration) time.Time {
	return Microseconds(now.Add(max(min(cmp.Or(d, time.Minute), 10*time.Minute), time.Microsecond)))
}

func (m *Model) claim(r eventlog.ClaimObserver) Answer {
	now, key := m.Now(), r.Key.Named()
	// The first fence is the current time. So an observer that is created again after a drop has
	// another fence.
	o := &observer{eventlog.ObserverState{Key: key, Next: r.StartAt, Fence: uint64(now.UnixMicro()) - 1}, map[string]eventlog.Partition{}, nil}
	if known := m.Observers[key]; known != nil {
		if known.State.Holder != "" && known.State.Holder != r.Holder && now.Before(known.State.LeaseUntil) {
			return Answer{Err: &eventlog.ObserverHeldError{Observer: key, Holder: known.State.Holder, Until: known.State.LeaseUntil}}
		}
		o = &observer{known.State, known.Partitions, known.Skipped}
	}
	o.State.Fence++
	o.State.Holder, o.State.LeaseUntil = r.Holder, leaseEnd(now, r.Lease)
	m.Observers[key] = o
	return Answer{Value: o.at(now)}
}

func (o *observer) save(r eventlog.SaveObserver, tail uint64, now time.Time) error {
	if o.State.Fence != r.Fence {
		return &eventlog.StaleObserverError{Observer: o.State.Key, Fence: r.Fence, Current: o.State.Fence}
	}
	// All events below the cursor were handled, and of a partition those below its From.
	before, replayed := o.State.Next, o.State.ReplayBefore
	o.State.Next = max(before, r.Next)
	if o.State.Next > max(before, tail) {
		return &eventlog.AheadError{Sequence: o.State.Key.Sequence, From: o.State.Next, Next: tail}
	}
	if o.State.Next >= o.State.ReplayBefore {
		o.State.ReplayBefore = 0
	}
	for _, progress := range r.Partitions {
		p, there := o.Partitions[progress.Source]
		if !there {
			p = eventlog.Partition{Source: progress.Source, From: before, ReplayBefore: replayed, RetryAt: now}
		}
		if isLate := progress.From < p.From && progress.From < before; isLate || !there && progress.Done {
			continue
		}
		if progress.From > max(p.From, before, tail) {
			return &eventlog.AheadError{Sequence: o.State.Key.Sequence, From: progress.From, Next: tail}
		}
		p = attempt(p, progress, now)
		o.Partitions[p.Source] = p
		if progress.Done && p.From >= o.State.Next && o.State.ReplayBefore == 0 {
			delete(o.Partitions, p.Source)
		}
	}
	if r.Incarnation != 0 {
		o.State.Incarnation = r.Incarnation
	}
	o.State.LeaseUntil = leaseEnd(now, r.Lease)
	if r.Release {
		o.State.Holder, o.State.LeaseUntil = "", now
	}
	return nil
}

// attempt returns a partition after an attempt to handle its events. A failure that names its attempt
// counts once.
func attempt(p eventlog.Partition, progress eventlog.PartitionProgress, now time.Time) eventlog.Partition {
	attempts := p.Attempts
	if progress.From != p.From {
		attempts = 0
	}
	if progress.Failed && progress.Attempt != 0 && progress.Attempt != attempts+1 || !progress.Failed && progress.From == p.From {
		return p
	}
	if progress.From < p.From {
		p.ReplayBefore = max(p.ReplayBefore, p.From)
	}
	p.From, p.Attempts, p.RetryAt, p.LastError = progress.From, attempts, now, ""
	if !progress.Failed {
		p.Quarantined = false
		return p
	}
	if p.Attempts++; progress.Outage && p.Attempts > 10 {
		p.Attempts = 10
	}
	p.LastError = progress.Error
	p.RetryAt = now.Add(min(time.Second<<min(p.Attempts-1, 10), 10*time.Minute))
	p.Quarantined = p.Quarantined || p.Attempts > 10
	return p
}

func (o *observer) retry(r eventlog.RetryPartition, now time.Time) (any, error) {
	p, there := o.Partitions[r.Source]
	hasFailed := p.Attempts > 0 || p.LastError != ""
	if !there || r.Skip && (p.From != r.Event || !hasFailed) {
		return nil, &eventlog.NotFailedError{Observer: o.State.Key, Source: r.Source}
	}
	p.Operator, p.OperatorAt, p.Reason = r.Operator, now, r.Reason
	if r.Skip {
		o.Skipped = slices.DeleteFunc(slices.Clone(o.Skipped), func(s eventlog.Partition) bool { return s.Source == p.Source && s.From == p.From })
		o.Skipped = append(o.Skipped, p)
		p.From, p.LastError = p.From+1, ""
	}
	p.Quarantined, p.Attempts, p.RetryAt = false, 0, now
	o.Partitions[r.Source] = p
	return p, nil
}

func (o *observer) replay(r eventlog.ReplayObserver, now time.Time) error {
	if r.From > o.State.Next {
		return &countersign.MalformedError{Field: "replay", Reason: "begins after the cursor"}
	}
	o.State.Fence++
	if r.Source == "" {
		o.State.ReplayBefore, o.State.Next = max(o.State.ReplayBefore, o.State.Next), r.From
		return nil
	}
	p, there := o.Partitions[r.Source]
	if !there {
		p = eventlog.Partition{Source: r.Source, From: o.State.Next, ReplayBefore: o.State.ReplayBefore}
	}
	p.ReplayBefore = max(p.ReplayBefore, p.From)
	p.From = min(p.From, r.From)
	if !p.Quarantined {
		p.Attempts, p.LastError, p.RetryAt = 0, "", now
	}
	o.Partitions[r.Source] = p
	return nil
}

func (m *Model) listPartitions(r eventlog.ReadPartitions) []eventlog.Partition {
	o := m.Observers[r.Key.Named()]
	if o == nil {
		return nil
	}
	var found []eventlog.Partition
	for source, p := range o.Partitions {
		isAsked := source == r.Source || r.Source == "" && source > r.After
		if isAsked && !r.Skipped && (!r.Due || !p.Quarantined && !p.RetryAt.After(m.Now())) {
			found = append(found, p)
		}
	}
	for _, p := range o.Skipped {
		isBehind := p.Source > r.After || p.Source == r.After && p.From > r.AfterEvent
		if r.Source != "" {
			isBehind = p.Source == r.Source && (p.Source != r.After || p.From > r.AfterEvent)
		}
		if r.Skipped && isBehind {
			found = append(found, p)
		}
	}
	slices.SortFunc(found, func(a, b eventlog.Partition) int {
		return cmp.Or(strings.Compare(a.Source, b.Source), cmp.Compare(a.From, b.From))
	})
	return found[:min(cmp.Or(r.Limit, eventlog.DefaultPageLimit), len(found))]
}
