package backlog

import (
	"fmt"
	"math"
	"strings"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/projection"
)

// ProjectionPrefix is what the name of a projection's observer has before the name of the projection.
var ProjectionPrefix = projection.Key("").Name

func (r *reader) addObservers(observers []inspect.ObserverBacklog) {
	r.report.Observers = make([]eventlog.ObserverStatus, len(observers))
	for i, o := range observers {
		r.report.Observers[i] = o.ObserverStatus
		r.add(observerPlace(o.ObserverStatus, o.Detail))
	}
}

func observerPlace(o eventlog.ObserverStatus, detail inspect.ObserverDetail) Place {
	p := Place{
		Kind:     Observer,
		Name:     o.Key.Name,
		Scope:    o.Key.Sequence.Namespace.Scope(),
		Sequence: o.Key.Sequence.Name,
		Waiting:  int(min(o.Lag, math.MaxInt32)),
		Stuck:    o.Quarantined,
		Failing:  o.Retrying,
		AtLeast:  detail.IsCut,
		Since:    detail.Since,
		Oldest:   detail.Oldest,
	}
	if checkpoints.IsProjection(o.Key) {
		p.Kind = Projection
		p.Name = strings.TrimPrefix(p.Name, ProjectionPrefix)
	}
	if detail.HasCursor && o.Lag > 0 {
		p.CatchingUp = true
		p.Progress = int(100 * detail.Cursor / (detail.Cursor + o.Lag)) // rounded down, so never 100
	}
	if !detail.HasRunner && (o.Lag > 0 || !detail.Since.IsZero()) {
		p.addNote("no runner holds it")
	}
	if o.Retrying > 0 {
		p.addCountToNote("%s tried again", p.counted(o.Retrying, "partition is", "partitions are"))
	}
	return p
}

// IsReadModel reports whether the place is a projection or an observer.
func (p Place) IsReadModel() bool { return p.Kind == Projection || p.Kind == Observer }

// ReadModelName returns the name of a read model's observer, which is unique together with its sequence.
func (p Place) ReadModelName() string {
	name := p.Name
	if p.Kind == Projection {
		name = ProjectionPrefix + name
	}
	return strings.Join([]string{p.Scope.EventStore, p.Scope.Namespace, p.Sequence, name}, "/")
}

// HasCaughtUp reports whether the place is a read model for which nothing waits, not even a single partition.
func (p Place) HasCaughtUp() bool {
	return p.IsReadModel() && p.Waiting+p.Stuck+p.Failing == 0 && p.Since.IsZero()
}

// MarkEstimate puts a tilde before a number that rests on a projection's lag, which also counts the gaps of the feed.
func (p Place) MarkEstimate(number string) string {
	if p.Kind == Projection && p.Waiting > 0 {
		return "~" + number
	}
	return number
}

// DescribeProgress returns the percentage of a read model that is catching up.
func (p Place) DescribeProgress() string {
	percent := fmt.Sprint(p.Progress, "%")
	if p.AtLeast && p.Progress > 0 { // more waits than was counted
		return "at most " + percent
	}
	return p.MarkEstimate(percent)
}
