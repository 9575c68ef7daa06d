package ops

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/inspect"
)

// visitNewest is visitParts for the newest records of a filter, as far as the store can tell which these are.
func (l *look) visitNewest(ctx context.Context, f Filter, visit func(Item)) (isCut bool, err error) {
	reader, canSort := l.reader.(inspect.LatestFailureReader)
	if !canSort || f.Kind != countersign.JobSubject || f.State != stateRetrying {
		parts, err := newestParts(ctx, l, f)
		if err != nil {
			return false, err
		}
		return visitParts(ctx, parts, f.Limit, visit)
	}
	scopes, trigger, err := queuesOf(ctx, l, f)
	if err != nil {
		return false, err
	}
	jobs, isCut, err := reader.ListLatestFailures(ctx, inspect.ListJobs{Scopes: scopes, Trigger: trigger, Name: f.Name, Since: f.Since, Until: f.Until, Limit: f.Limit})
	if err != nil {
		return false, err
	}
	items, err := l.jobItems(ctx, jobs)
	for _, i := range items {
		if i.Wait == stateRetrying { // otherwise it has moved on
			visit(i)
		}
	}
	return isCut, err
}

// newestParts is partsOf with the jobs that have ended in reverse order, if the store can do that.
func newestParts(ctx context.Context, l *look, f Filter) ([]part, error) {
	parts, err := partsOf(ctx, l, f)
	hasEndedJobs := (f.Kind == "" || f.Kind == countersign.JobSubject) && !isUnfinishedState(f.State) && f.State != stateUnread
	if err != nil || !hasEndedJobs || l.port == nil {
		return parts, err
	}
	f.Kind = countersign.JobSubject
	f.Newest = true
	newest, err := partsOf(ctx, l, f)
	others := slices.DeleteFunc(parts, func(p part) bool { return p.place == countersign.JobSubject })
	return append(newest, others...), err
}
