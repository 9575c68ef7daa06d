package list

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errorgroup"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/filterfield"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

func checkFilter(f model.Filter) error {
	states := States(f.Kind)
	hasTriggers := f.Kind == countersign.JobSubject || f.Kind == countersign.ScheduleSubject || f.Kind == countersign.TriggerSubject
	switch {
	case f.Limit < 0 || f.Limit > occurrence.MaxPageLimit:
		return &countersign.MalformedError{Field: "limit", Reason: fmt.Sprint("is not between 0 and ", occurrence.MaxPageLimit)}
	case f.Kind != "" && states == nil:
		return &countersign.MalformedError{Field: "kind", Reason: "is none of job, effect, partition, delivery, schedule, trigger and owner"}
	case f.Trigger != "" && !hasTriggers:
		return &countersign.MalformedError{Field: "kind", Reason: "is not job, schedule or trigger: only these have a trigger to choose"}
	case f.State != "" && !slices.Contains(states, string(f.State)):
		return &countersign.MalformedError{Field: "state", Reason: fmt.Sprintf("of a %s is one of %s", f.Kind, strings.Join(states, ", "))}
	case f.Newest && (f.Kind != countersign.JobSubject || isUnfinishedState(f.State)):
		return &countersign.MalformedError{Field: "newest", Reason: "is only for jobs that have ended"}
	case f.Newest && f.State == record.StateUnread:
		return &countersign.MalformedError{Field: "newest", Reason: "is not possible for flows with unread signals: they are in the order of their start"}
	case !f.Until.IsZero() && f.Until.Before(f.Since):
		return &countersign.MalformedError{Field: "until", Reason: "is before since"}
	}
	return cmp.Or(
		valid.Text("name", f.Name, inspect.MaxNameBytes),
		valid.Text("tenant", f.Tenant, countersign.MaxIdentityBytes),
		valid.Time("since", f.Since),
		valid.Time("until", f.Until),
		valid.Text("error", f.Error, occurrence.MaxErrorBytes),
	)
}

// MatchesName reports whether the filter lets the name and the tenant of a kind of subjects pass.
func MatchesName(f model.Filter, kind, name, tenant string) bool {
	return (f.Name == "" || inspect.IsNamedIn(kind, name, f.Name)) && matchesTenant(f, tenant)
}

func matchesTenant(f model.Filter, tenant string) bool { return f.Tenant == "" || f.Tenant == tenant }

// matchesTime reports whether the filter lets a time pass. A zero time is unknown, and passes only if the filter asks for none.
func matchesTime(f model.Filter, t time.Time) bool {
	if t.Before(f.Since) {
		return false
	}
	return f.Until.IsZero() || (!t.IsZero() && t.Before(f.Until))
}

// MatchesItem checks the fields of a filter that the parts of a list don't check. Pages, counts of searches and error
// groups all call it, for each kind of records.
func MatchesItem(f model.Filter, i model.Item) bool {
	return f.Error == "" || errorgroup.Matches(f.Error, i.Error, record.OwnIDs(i)...)
}

// matches reports whether the filter lets an item pass, whatever its state and its error.
func matches(f model.Filter, i model.Item) bool {
	kind, _, _ := strings.Cut(string(i.Subject), "/") // Parse is too slow for each record of a search
	name := i.Name
	// The name of a handler can have a colon, but that of its delivery ends at the first one.
	if strings.Contains(f.Name, ":") && strings.HasPrefix(string(i.Subject), string(record.DeliverySubject(f.Name+":"))) {
		name = f.Name
	}
	return MatchesName(f, kind, name, i.Tenant) && matchesTime(f, i.Since)
}

// mayPassOver reports whether a read for the filter can find nothing, although more records follow.
func mayPassOver(f model.Filter) bool {
	if f.Name != "" || filterfield.IsSearch(f) {
		return true
	}
	if f.Kind != countersign.JobSubject {
		return f.State != ""
	}
	return f.State == record.StateFailed || f.State == record.StateRunning || (f.State != record.StateHeld && slices.Contains(WaitStates(), string(f.State)))
}

// keepMatching returns the items that the filter lets pass.
func keepMatching(f model.Filter, items []model.Item) []model.Item {
	return slices.DeleteFunc(items, func(i model.Item) bool { return !matches(f, i) })
}

// keepState returns the items that are in a state, or all of them if it is empty.
func keepState(items []model.Item, state string) []model.Item {
	return slices.DeleteFunc(items, func(i model.Item) bool { return state != "" && i.State != state })
}

// QueuesOf returns the queues that a filter chooses, and the name in its Trigger. It has none if Trigger and Name differ.
func QueuesOf(ctx context.Context, v *record.View, f model.Filter) (scopes []countersign.Scope, trigger string, err error) {
	if f.Trigger == "" {
		scopes, err = v.Scopes(ctx)
		return slices.DeleteFunc(slices.Clone(scopes), func(s countersign.Scope) bool { return !matchesTenant(f, s.Namespace) }), "", err
	}
	kind, names, err := f.Trigger.Parse()
	if err != nil {
		return nil, "", err
	}
	if kind != countersign.TriggerSubject {
		return nil, "", &countersign.MalformedError{Field: "trigger", Reason: "is another subject"}
	}
	scope := record.ScopeOf(names[0], names[1])
	if err := scope.Check(); err != nil {
		return nil, "", err
	}
	scopes, err = v.Scopes(ctx)
	if err != nil || !slices.Contains(scopes, scope) || !MatchesName(f, kind, names[2], names[1]) {
		return nil, "", err
	}
	return []countersign.Scope{scope}, names[2], nil
}

// shownParts returns the parts of a kind, without the records that the view hides.
func (k lister) shownParts(ctx context.Context, v *record.View, f model.Filter) ([]part, error) {
	parts, err := k.parts(ctx, v, f)
	if k.kind == countersign.DeliverySubject && v.GoesByErrorTexts(f) && f.Error != "" {
		for n, p := range parts {
			parts[n] = p.withErrorTexts(v, f)
		}
	}
	if err != nil || !v.HasTenant() {
		return parts, err
	}
	for n, all := range parts {
		parts[n].list = func(ctx context.Context, after string, limit int) ([]model.Item, string, error) {
			items, next, err := all.list(ctx, after, limit)
			if err != nil {
				return nil, "", err
			}
			items, err = v.ShownItems(ctx, items)
			return items, next, err
		}
	}
	return parts, nil
}

// readsAllTenants reports whether a part passes over the records of other tenants, so that its cursor can name one.
func (p part) readsAllTenants() bool {
	kind, _, _ := strings.Cut(p.place, "/")
	return kind == countersign.EffectSubject || kind == countersign.PartitionSubject || kind == countersign.DeliverySubject
}

// withOffsets returns the part with the number of earlier items as its cursor. Each page reads from the beginning.
func (p part) withOffsets() part {
	return part{p.place, func(ctx context.Context, after string, limit int) ([]model.Item, string, error) {
		var offset uint64
		if after != "" {
			var err error
			if offset, err = strconv.ParseUint(after, 10, 30); err != nil {
				return nil, "", record.ErrCursor
			}
		}
		first, end := int(offset), int(offset)+limit
		var all []model.Item
		for cursor := ""; len(all) <= end; {
			items, next, err := p.list(ctx, cursor, p.mostAtOnce())
			if err != nil {
				return nil, "", err
			}
			all = append(all, items...)
			if cursor = next; next == "" {
				break
			}
		}
		if len(all) > end {
			return all[first:end], strconv.Itoa(end), nil
		}
		return all[min(first, len(all)):], "", nil
	}}
}
