package ops

import (
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/ops/internal/record"
)

// hideTenants removes from a report what it says about the records of hidden tenants. The counts of a place that all
// tenants share stay. The result says which scopes of read models are hidden.
func hideTenants(ctx context.Context, s record.Store, report *backlog.Report) (map[countersign.Scope]bool, error) {
	if port.IsUnwrapped(s.DB) || !slices.ContainsFunc(report.Places, mayTellOfOthers) {
		return nil, nil
	}
	jobs, err := inspect.ReachJobs(ctx, s.DB)
	if err != nil && !port.IsHidden(err) { // the status needs no job, so a wrapper may refuse to find one
		jobs, _ = port.Of(s.DB).(inspect.Port)
	}
	v, err := record.NewViewOf(ctx, s, jobs)
	if err != nil {
		return nil, err
	}
	if isLimited, err := v.IsLimited(ctx); err != nil || !isLimited {
		return nil, err
	}
	isHidden, err := hideProgress(ctx, v, report.Places)
	if err != nil {
		return nil, err
	}
	report.Places = slices.DeleteFunc(report.Places, func(p backlog.Place) bool { return hidesPlace(ctx, v, p) })
	for i, p := range report.Places {
		if mayTellOfOthers(p) {
			hideExamples(ctx, v, &report.Places[i])
		}
	}
	return isHidden, ctx.Err()
}

// mayTellOfOthers reports whether a place can name a record of a hidden tenant, or its progress.
func mayTellOfOthers(p backlog.Place) bool {
	if p.Kind == TriggerPlace || p.Kind == SchedulePlace { // these come from the queues that the wrapper shows
		return false
	}
	return p.IsReadModel() || p.Kind == ErasurePlace || p.Oldest != "" || p.FailingItem != ""
}

// hideProgress removes the progress of the read models that read events of hidden tenants. Together with the lag, it
// would tell how many events those tenants have. The result says which scopes of read models are hidden.
func hideProgress(ctx context.Context, v *record.View, places []backlog.Place) (_ map[countersign.Scope]bool, err error) {
	isHidden := map[countersign.Scope]bool{}
	for i, p := range places {
		switch p.Kind {
		case ProjectionPlace: // it reads the owners of all tenants
			isHidden[p.Scope], err = v.IsLimited(ctx)
		case ObserverPlace:
			isHidden[p.Scope], err = v.Hides(ctx, p.Scope.Namespace)
		}
		if err != nil {
			return nil, err
		}
		if isHidden[p.Scope] {
			places[i].CatchingUp = false
			places[i].Progress = 0
		}
	}
	return isHidden, nil
}

// hidesPlace reports whether a whole place belongs to a hidden tenant or owner. Outside the console, the wrapper's
// ListObservers decides about observers, as it does in the list of partitions.
func hidesPlace(ctx context.Context, v *record.View, p backlog.Place) bool {
	switch {
	case p.Kind == ObserverPlace && v.Console != nil:
		return mustHide(v.LeavesOut(ctx, p.Scope.Namespace))
	case p.Kind != ErasurePlace:
		return false
	case p.Oldest != "": // the owner that is being erased
		return mustHide(v.HidesRecord(ctx, p.Oldest))
	default:
		return mustHide(v.LeavesOut(ctx, erasedTenant(p)))
	}
}

// erasedTenant returns the tenant in the name of a namespace's erasure, which is like "namespace/EVENT-STORE/TENANT".
func erasedTenant(p backlog.Place) string {
	tenant, _ := url.PathUnescape(p.Name[strings.LastIndex(p.Name, "/")+1:]) // NewSubject has escaped it
	return tenant
}

// hideExamples removes the hidden records that a place names, and what it quotes of them.
func hideExamples(ctx context.Context, v *record.View, p *backlog.Place) {
	if mustHide(v.HidesRecord(ctx, p.Oldest)) {
		p.Oldest = ""
	}
	if mustHide(v.HidesRecord(ctx, p.FailingItem)) { // only a relay has one, and its note is about that message
		p.FailingItem = ""
		p.Error = ""
		p.Note = ""
		p.NoteWithoutCounts = ""
	}
}

// mustHide takes a check that has failed for a record that is hidden. A wrapper can refuse a record with any error, and
// the status must not fail for that.
func mustHide(isHidden bool, err error) bool { return isHidden || err != nil }
