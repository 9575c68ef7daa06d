package list

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

func compareObservers(a, b eventlog.ObserverKey) int {
	return cmp.Compare(record.PartitionSubject(a, ""), record.PartitionSubject(b, ""))
}

// partitionParts has the subject of the last partition as its cursor.
func partitionParts(_ context.Context, v *record.View, f model.Filter) ([]part, error) {
	var observers []eventlog.ObserverStatus
	return []part{{countersign.PartitionSubject, func(ctx context.Context, after string, limit int) (items []model.Item, next string, err error) {
		if observers == nil {
			observers, err = failingObservers(ctx, v, f)
			if err != nil {
				return nil, "", err
			}
		}
		reqs, next, err := nextPartitions(observers, after, limit)
		if err != nil || len(reqs) == 0 {
			return nil, "", err
		}
		found, err := v.Reader.ReadPartitions(ctx, reqs)
		if err != nil {
			return nil, "", err
		}
		read := 0
		for _, req := range reqs {
			for _, p := range found[req.Key] {
				i := record.PartitionItem(req.Key, p)
				if i.Actions != nil && matches(f, i) && (f.State == "" || i.State == string(f.State)) {
					items = append(items, i)
				}
				read++
				if read == limit {
					return items, string(i.Subject), nil
				}
			}
		}
		return items, next, nil
	}}}, nil
}

// failingObservers returns the observers that have partitions for a filter, in the order of a list. The result is not
// nil.
func failingObservers(ctx context.Context, v *record.View, f model.Filter) ([]eventlog.ObserverStatus, error) {
	all, err := v.DB.ListObservers(ctx)
	failing := []eventlog.ObserverStatus{}
	for _, o := range all {
		if HasPartitions(v, f, o) {
			failing = append(failing, o)
		}
	}
	slices.SortFunc(failing, func(a, b eventlog.ObserverStatus) int { return compareObservers(a.Key, b.Key) })
	return failing, err
}

// HasPartitions reports whether an observer has partitions for a filter that the caller may see.
func HasPartitions(v *record.View, f model.Filter, o eventlog.ObserverStatus) bool {
	hasSome := o.Retrying > 0 && f.State != record.StateQuarantined || o.Quarantined > 0 && f.State != record.StateRetrying
	tenant := record.TenantOf(o.Key)
	return hasSome && MatchesName(f, countersign.PartitionSubject, o.Key.Name, tenant) && (checkpoints.IsProjection(o.Key) || v.ShowsTenant(tenant))
}

// nextPartitions returns the requests for as many observers from a cursor on as can fill a page, and the cursor behind them.
func nextPartitions(observers []eventlog.ObserverStatus, after string, limit int) (reqs []eventlog.ReadPartitions, next string, err error) {
	var last eventlog.ReadPartitions
	if after != "" {
		kind, names, err := countersign.Subject(after).Parse()
		if err != nil || kind != countersign.PartitionSubject {
			return nil, "", record.ErrCursor
		}
		last = eventlog.ReadPartitions{Key: record.ObserverOf(names), After: names[4]}
		if last.Check() != nil {
			return nil, "", record.ErrCursor
		}
	}
	expected := 0
	for _, o := range observers {
		req := eventlog.ReadPartitions{Key: o.Key, Limit: limit}
		switch order := compareObservers(o.Key, last.Key); {
		case after != "" && order < 0:
			continue
		case expected >= limit:
			return reqs, string(record.PartitionSubject(o.Key, "")), nil
		case order == 0 && last.After != "":
			req.After = last.After
		default:
			expected += o.Retrying + o.Quarantined
		}
		reqs = append(reqs, req)
	}
	return reqs, "", nil
}
