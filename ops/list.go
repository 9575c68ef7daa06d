package ops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/operator"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

// A Filter says what [List] returns: by default everything that needs somebody.
type Filter struct {
	Kind string // only jobs, effects, partitions or deliveries: the kind of their subjects

	Trigger countersign.Subject // only jobs of this trigger
	State   occurrence.State    // only jobs in this state, instead of those that are quarantined

	Limit int    // 0 is 100
	After string // Next of the page before
}

// A Page is what [List] returns.
type Page struct {
	Items []Item
	Next  string // where the next page begins; empty if there is none
}

// List returns quarantined jobs, parked effects, partitions whose events fail, and four kinds of deliveries: those whose outcome is
// unknown, those that were given up, those that have had their effect but must come again to be acknowledged, and unfinished ones whose
// messages have stopped coming.
func List(ctx context.Context, db store.Backend, f Filter) (Page, error) {
	if err := check(ctx, db); err != nil {
		return Page{}, err
	}
	if f.Limit = cmp.Or(f.Limit, 100); f.Limit < 0 || f.Limit > occurrence.MaxPageLimit {
		return Page{}, &countersign.MalformedError{Field: "limit", Reason: fmt.Sprint("is not between 0 and ", occurrence.MaxPageLimit)}
	}
	ctx = operator.WithSurvey(ctx)
	parts, err := partsOf(ctx, db, f)
	if err != nil {
		return Page{}, err
	}
	page, after, found := Page{Items: []Item{}}, "", f.After == ""
	place, inner, _ := strings.Cut(f.After, " ")
	for _, p := range parts {
		if !found && p.place != place {
			continue
		}
		if !found {
			found, after = true, inner
		}
		for more := true; more; more = after != "" {
			if len(page.Items) == f.Limit {
				page.Next = p.place + " " + after
				return page, nil
			}
			const most = 1_000 // that every store returns at once
			var items []Item
			if items, after, err = p.list(ctx, after, min(f.Limit-len(page.Items), most)); err != nil {
				return Page{}, err
			}
			page.Items = append(page.Items, items...)
		}
	}
	if !found {
		return Page{}, &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
	}
	return page, nil
}

// A part is one of the lists that List consists of.
type part struct {
	place string // names the part in the cursor; without spaces
	list  func(ctx context.Context, after string, limit int) (items []Item, next string, err error)
}

func partsOf(ctx context.Context, db store.Backend, f Filter) ([]part, error) {
	lists := map[string]func(context.Context, store.Backend, Filter) ([]part, error){
		countersign.JobSubject: jobParts, countersign.EffectSubject: effectParts, countersign.PartitionSubject: partitionParts, countersign.DeliverySubject: deliveryParts,
	}
	if f.Trigger != "" || f.State != "" {
		f.Kind = cmp.Or(f.Kind, countersign.JobSubject)
	}
	switch {
	case f.Kind != "" && lists[f.Kind] == nil:
		return nil, &countersign.MalformedError{Field: "kind", Reason: "is none of job, effect, partition and delivery"}
	case f.Kind != countersign.JobSubject && (f.Trigger != "" || f.State != ""):
		return nil, &countersign.MalformedError{Field: "kind", Reason: "is not job: only jobs have a trigger and a state to choose"}
	}
	var all []part
	for _, kind := range []string{countersign.JobSubject, countersign.EffectSubject, countersign.PartitionSubject, countersign.DeliverySubject} {
		if f.Kind == "" || f.Kind == kind {
			some, err := lists[kind](ctx, db, f)
			if err != nil {
				return nil, err
			}
			all = append(all, some...)
		}
	}
	return all, nil
}

func jobParts(ctx context.Context, db store.Backend, f Filter) (all []part, err error) {
	var scopes []countersign.Scope
	var trigger string
	if f.Trigger == "" {
		scopes, err = db.ListQueues(ctx)
	} else {
		var kind string
		var names []string
		if kind, names, err = f.Trigger.Parse(); err == nil && kind != countersign.TriggerSubject {
			err = &countersign.MalformedError{Field: "trigger", Reason: "is another subject"}
		}
		if err == nil {
			scopes, trigger = []countersign.Scope{scopeOf(names[0], names[1])}, names[2]
		}
	}
	for _, scope := range scopes {
		all = append(all, part{string(triggerSubject(scope, "")), func(ctx context.Context, after string, limit int) (items []Item, next string, err error) {
			page, err := db.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: scope, Trigger: trigger, State: cmp.Or(f.State, occurrence.Quarantined), Limit: limit, After: after})
			if err == nil {
				items, err = jobItems(ctx, db, page.Occurrences)
			}
			return items, page.Next, err
		}})
	}
	return all, err
}

func effectParts(_ context.Context, db store.Backend, _ Filter) ([]part, error) {
	return []part{{countersign.EffectSubject, func(ctx context.Context, after string, limit int) (items []Item, next string, err error) {
		page, err := db.ListParked(ctx, relay.ListParked{Limit: limit, After: after})
		for _, p := range page.Parked {
			items = append(items, effectItem(p.Owner, relay.EffectStatus{Effect: p.Effect, Error: p.Error, ParkedAt: p.ParkedAt}))
		}
		return items, page.Next, err
	}}}, nil
}

func partitionParts(ctx context.Context, db store.Backend, f Filter) (all []part, err error) {
	observers, err := db.ListObservers(ctx)
	for _, o := range observers {
		place := string(partitionSubject(o.Key, ""))
		if o.Retrying+o.Quarantined == 0 && !strings.HasPrefix(f.After, place+" ") {
			continue
		}
		all = append(all, part{place, func(ctx context.Context, after string, limit int) (items []Item, next string, err error) {
			partitions, err := db.ReadPartitions(ctx, eventlog.ReadPartitions{Key: o.Key, Limit: limit, After: after})
			for _, p := range partitions {
				if i := partitionItem(o.Key, p); i.Actions != nil {
					items = append(items, i)
				}
			}
			if len(partitions) == limit {
				next = partitions[limit-1].Source
			}
			return items, next, err
		}})
	}
	slices.SortFunc(all, func(a, b part) int { return strings.Compare(a.place, b.place) }) // the same order on each page
	return all, err
}

func deliveryParts(_ context.Context, db store.Backend, _ Filter) (all []part, err error) {
	for _, state := range []ack.State{ack.EffectIndeterminate, ack.TerminalFailure, ack.EffectConfirmed} {
		all = append(all, part{"delivery/" + string(state), func(ctx context.Context, after string, limit int) (items []Item, next string, err error) {
			page, err := db.ListEvidence(ctx, ack.ListEvidence{State: state, After: after, Limit: limit})
			for _, r := range page.Records {
				if state != ack.EffectConfirmed || !r.IsReserved() { // otherwise a worker does the rest just now
					items = append(items, deliveryItem(r))
				}
			}
			return items, page.Next, err
		}})
	}
	return append(all, overdueDeliveries(db)), nil
}
