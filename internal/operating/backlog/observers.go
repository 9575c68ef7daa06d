package backlog

import (
	"context"
	"math"
	"strings"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/projection"
)

// ProjectionPrefix is what the name of a projection's observer has before the name of the projection.
var ProjectionPrefix = projection.Key("").Name

func (r *reader) readObservers(ctx context.Context) error {
	ctx, details := port.WithDetails(ctx)
	observers, err := ask(ctx, r, r.store.ListObservers)
	if err != nil {
		return err
	}
	r.report.Observers = observers
	for _, o := range observers {
		detail, ok := details.Get(port.Backlog{Name: o.Key.Name, Namespace: o.Key.Sequence.Namespace, Sequence: o.Key.Sequence.Name})
		if !ok {
			detail.HasRunner = o.Holder != ""
		}
		r.add(observerPlace(o, detail))
	}
	return nil
}

func observerPlace(o eventlog.ObserverStatus, detail port.Detail) Place {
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
	if projection.IsKey(o.Key) {
		p.Kind = Projection
		p.Name = strings.TrimPrefix(p.Name, ProjectionPrefix)
	}
	if !detail.HasRunner && (o.Lag > 0 || !detail.Since.IsZero()) {
		p.addNote("no runner holds it")
	}
	if o.Retrying > 0 {
		p.addCountToNote("%s tried again", p.counted(o.Retrying, "partition is", "partitions are"))
	}
	return p
}
