package ops

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
)

// mostListed is how many records of one state are counted, if they must be read for that.
const mostListed = 1_000

// countMatches counts the records of a state that have the error and the time of a filter. No index has these, so it reads records. A
// page has many tabs, so each part gets only one read.
func (l *look) countMatches(ctx context.Context, f Filter, state string) (StateCount, error) {
	f.State = occurrence.State(state)
	f.Newest = false
	parts, err := newestParts(ctx, l, f)
	if err != nil {
		return StateCount{}, err
	}
	sum := StateCount{State: state}
	for _, p := range parts {
		items, next, err := p.list(ctx, "", mostOfOneRead)
		if err != nil {
			return StateCount{}, err
		}
		for _, i := range items {
			if f.hasError(i) {
				sum.Count++
			}
		}
		sum.AtLeast = sum.AtLeast || next != ""
	}
	return sum, nil
}

func countedStates(kind string) []string { return append([]string{""}, States(kind)...) }

// A tally has the states that were counted.
type tally map[string]StateCount

// begin notes states as counted, even if no record follows.
func (t tally) begin(states ...string) {
	for _, state := range states {
		t.add(state, 0, false)
	}
}

func (t tally) add(state string, n int, isCut bool) {
	t[state] = StateCount{State: state, Count: t[state].Count + n, AtLeast: t[state].AtLeast || isCut}
}

// countJobs takes its numbers from the request that status makes, so the two agree.
func countJobs(ctx context.Context, l *look, f Filter, t tally) error {
	scopes, trigger, err := queuesOf(ctx, l, f)
	if err != nil {
		return err
	}
	t.begin("", stateWaiting, string(occurrence.InProgress), stateQuarantined)
	if l.port != nil {
		t.begin(waitStates()...)
		t.begin(stateDeadlocked, stateUnread)
	}
	focus := make(map[countersign.Scope]bool, len(scopes))
	for _, scope := range scopes {
		focus[scope] = true
	}
	ctx = port.Mark(ctx, func(m *port.Marks) { m.Focus = focus })
	for _, scope := range scopes {
		ctx, details := port.WithDetails(ctx)
		triggers, err := l.db.ReadQueue(ctx, scope)
		if err != nil {
			return err
		}
		for _, status := range triggers {
			if (trigger != "" && status.Trigger != trigger) || !f.hasName(countersign.JobSubject, status.Trigger, scope.Namespace) {
				continue
			}
			detail, _ := details.Get(port.Backlog{Name: status.Trigger})
			t.addTrigger(status, detail)
			if l.port != nil {
				t.addReasons(status, detail)
			}
		}
	}
	return nil
}

func (t tally) addTrigger(status occurrence.TriggerStatus, detail port.Detail) {
	for _, state := range []occurrence.State{occurrence.Waiting, occurrence.InProgress, occurrence.Quarantined} {
		t.add(string(state), status.Counts[state], status.Counts[state] >= occurrence.MaxCount)
	}
	quarantined := status.Counts[occurrence.Quarantined]
	t.add("", quarantined+detail.Held+len(detail.Deadlocked)+detail.Unread, quarantined >= occurrence.MaxCount || detail.IsUnreadCut)
}

// addReasons marks all reasons as cut if some jobs have none, as behind a wrapper that does not pass the context on.
func (t tally) addReasons(status occurrence.TriggerStatus, detail port.Detail) {
	unexplained := status.Counts[occurrence.Waiting]
	for _, n := range detail.ByWait {
		unexplained -= n
	}
	for _, reason := range jobwait.All() {
		t.add(string(reason), detail.ByWait[reason], detail.IsCut || unexplained > 0)
	}
	t.add(stateDeadlocked, len(detail.Deadlocked), false)
	t.add(stateUnread, detail.Unread, detail.IsUnreadCut)
}

// countEffects takes its numbers from the request that status makes.
func countEffects(ctx context.Context, l *look, f Filter, t tally) error {
	ctx, details := port.WithDetails(ctx)
	backlogs, err := l.db.ReadBacklog(ctx)
	if err != nil {
		return err
	}
	t.begin("", stateParked)
	for _, b := range backlogs {
		if f.hasName(countersign.EffectSubject, b.Kind, "") {
			detail, _ := details.Get(port.Backlog{Name: b.Kind})
			t.add("", b.Parked, detail.IsCut)
			t.add(stateParked, b.Parked, detail.IsCut)
		}
	}
	if l.port == nil {
		return nil
	}
	t.begin(stateRetrying, statePending)
	for _, kind := range details.Names() {
		if f.hasName(countersign.EffectSubject, kind, "") {
			detail, _ := details.Get(port.Backlog{Name: kind})
			t.add(stateRetrying, detail.Retrying, detail.IsCut)
			t.add(statePending, detail.Pending+detail.Later, detail.IsCut || detail.IsPendingCut)
		}
	}
	return nil
}

func countPartitions(ctx context.Context, l *look, f Filter, t tally) error {
	observers, err := l.failingObservers(ctx, f)
	t.begin("", stateQuarantined, stateRetrying)
	for _, o := range observers {
		t.add("", o.Quarantined+o.Retrying, false)
		t.add(stateQuarantined, o.Quarantined, false)
		t.add(stateRetrying, o.Retrying, false)
	}
	return err
}

// countDeliveries reads each list, because they overlap, and an item does not say in which ones it is.
func countDeliveries(ctx context.Context, l *look, f Filter, t tally) error {
	for _, state := range countedStates(f.Kind) {
		f.State = occurrence.State(state)
		parts, err := deliveryParts(ctx, l, f)
		if err != nil {
			return err
		}
		n := 0
		isCut, err := visitParts(ctx, parts, mostListed, func(Item) { n++ })
		if err != nil {
			return err
		}
		t.add(state, n, isCut)
	}
	return nil
}

// countItems counts a kind whose list has all its records by default, each in one state.
func countItems(partsOfKind partsFunc) countFunc {
	return func(ctx context.Context, l *look, f Filter, t tally) error {
		parts, err := partsOfKind(ctx, l, f)
		if err != nil {
			return err
		}
		isCut, err := visitParts(ctx, parts, mostListed, func(i Item) {
			t.add("", 1, false)
			t.add(i.State, 1, false)
		})
		for _, state := range countedStates(f.Kind) {
			t.add(state, 0, isCut)
		}
		return err
	}
}
