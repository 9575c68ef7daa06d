package ops

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/operator"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
)

// Find returns the records with this id, such as your order's number: owners, jobs, messages of once.Do, deliveries, and partitions that
// are stuck. It also finds triggers by their name. The id must be whole. An HTTP request is found by its key alone if
// [github.com/countersign/countersign/idempotency.Options] has no Caller; else the id is the caller in quotes, a space and the key.
// If your router does not set [net/http.Request.Pattern], a space and the path follow.
// Effects are not found: they are in the story of their owner.
func Find(ctx context.Context, db store.Backend, id string) ([]Item, error) {
	if err := errors.Join(check(ctx, db), countersign.CheckIdentity("id", id)); err != nil {
		return nil, err
	}
	ctx = operator.WithSearch(ctx, id)
	all := []Item{}
	for _, find := range []func(context.Context, store.Backend, string) ([]Item, error){findJobs, findMessages, findOwner, findDeliveries, findPartitions} {
		some, err := find(ctx, db, id)
		if err != nil {
			return nil, err
		}
		all = append(all, some...)
	}
	return all, nil
}

// findJobs finds triggers and jobs. The id of a job is a hash of its queue, its trigger and your id.
func findJobs(ctx context.Context, db store.Backend, id string) (triggers []Item, err error) {
	scopes, err := db.ListQueues(ctx)
	if err != nil {
		return nil, err
	}
	var jobs []occurrence.Occurrence
	for _, scope := range scopes {
		all, err := db.ReadQueue(ctx, scope)
		if err != nil {
			return nil, err
		}
		ids := []string{id}
		for _, t := range all {
			if ids = append(ids, occurrence.ID(scope, t.Trigger, id)); t.Trigger == id {
				triggers = append(triggers, triggerItem(scope, t))
			}
		}
		for _, id := range ids {
			o, err := db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: scope, ID: id})
			if errors.Is(err, countersign.ErrRefused) { // there is none, or the id can't be that of a job
				continue
			}
			if err != nil {
				return nil, err
			}
			jobs = append(jobs, o)
		}
	}
	items, err := jobItems(ctx, db, jobs)
	return append(triggers, items...), err
}

func findMessages(ctx context.Context, db store.Backend, id string) (items []Item, err error) {
	ids := []string{id}
	if request := `"" ` + id; len(request) <= countersign.MaxIdentityBytes { // as package idempotency names it without a caller
		ids = append(ids, request)
	}
	found, err := db.FindAnswers(ctx, ids)
	for _, a := range found {
		items = append(items, messageItem(a))
	}
	return items, err
}

func findOwner(ctx context.Context, db store.Backend, id string) ([]Item, error) {
	if durable.CheckOwner(id) != nil { // it is too long for an owner
		return nil, nil
	}
	i, _, err := ownerItem(ctx, db, id)
	if _, unknown := errors.AsType[*durable.UnknownOwnerError](err); unknown {
		return nil, nil
	}
	return []Item{i}, err
}

func findDeliveries(ctx context.Context, db store.Backend, id string) (items []Item, err error) {
	found, err := db.FindEvidence(ctx, []string{id})
	for _, r := range found {
		items = append(items, deliveryItem(r))
	}
	return items, err
}

func findPartitions(ctx context.Context, db store.Backend, id string) (items []Item, err error) {
	observers, err := db.ListObservers(ctx)
	if err != nil {
		return nil, err
	}
	for _, o := range observers {
		found, err := db.ReadPartitions(ctx, eventlog.ReadPartitions{Key: o.Key, Source: id})
		if err != nil {
			return nil, err
		}
		for _, p := range found {
			items = append(items, partitionItem(o.Key, p))
		}
	}
	return items, nil
}
