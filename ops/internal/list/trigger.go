package list

import (
	"context"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

func triggerParts(ctx context.Context, v *record.View, f model.Filter) ([]part, error) {
	if f.Kind == "" { // a pause is somebody's decision
		return nil, nil
	}
	scopes, name, err := QueuesOf(ctx, v, f)
	return []part{{countersign.TriggerSubject, func(ctx context.Context, after string, limit int) (items []model.Item, next string, err error) {
		// Counting is what costs, so it reads only as many queues as fill the page.
		unread := queuesFrom(scopes, countersign.Subject(after))
		for n := limit + 2; len(unread) > 0 && len(items) <= limit; n *= 4 {
			some := unread[:min(n, len(unread))]
			unread = unread[len(some):]
			found, err := v.TriggerItems(ctx, some, name)
			if err != nil {
				return nil, "", err
			}
			found = slices.DeleteFunc(found, func(i model.Item) bool {
				return i.Subject <= countersign.Subject(after) || (name != "" && i.Name != name)
			})
			items = append(items, keepState(keepMatching(f, found), string(f.State))...)
		}
		slices.SortFunc(items, compareSubjects)
		items, next = firstItems(items, limit)
		return items, next, nil
	}}}, err
}

// queuesFrom returns the queues that can have a trigger whose subject is greater than after, in the order of these subjects.
func queuesFrom(scopes []countersign.Scope, after countersign.Subject) []countersign.Scope {
	prefixes := make(map[countersign.Scope]string, len(scopes))
	var from []countersign.Scope
	for _, scope := range scopes {
		prefix := string(record.TriggerSubject(scope, ""))
		if prefix > string(after) || strings.HasPrefix(string(after), prefix) {
			prefixes[scope] = prefix
			from = append(from, scope)
		}
	}
	slices.SortFunc(from, func(a, b countersign.Scope) int { return strings.Compare(prefixes[a], prefixes[b]) })
	return from
}
