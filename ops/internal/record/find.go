package record

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/model"
)

// FindSchedules leaves out a schedule that is named after its trigger, because that name stands for the trigger.
func (v *View) FindSchedules(ctx context.Context, id string) (items []model.Item, err error) {
	scopes, err := v.Scopes(ctx)
	if err != nil {
		return nil, err
	}
	found, err := v.Reader.FindSchedules(ctx, scopes, id)
	for _, scope := range scopes {
		if s, exists := found[scope]; exists && s.Trigger != id {
			items = append(items, ScheduleItem(scope, s))
		}
	}
	return items, err
}

// FindMessages returns the answered messages with an id, and then the failing ones.
func (v *View) FindMessages(ctx context.Context, id string) ([]model.Item, error) {
	answered, err := v.FindAnswered(ctx, id)
	if err != nil {
		return nil, err
	}
	failing, err := v.FindUnanswered(ctx, id)
	return append(answered, failing...), err
}

// FindUnanswered returns the failing messages with an id.
func (v *View) FindUnanswered(ctx context.Context, id string) ([]model.Item, error) {
	return v.FindFailing(ctx, deadletter.Match{ID: id, Limit: MostOfOneRead})
}

// FindAnswered returns the answered messages with an id, and the HTTP requests of OneCaller that have it as their key.
func (v *View) FindAnswered(ctx context.Context, id string) (items []model.Item, err error) {
	ids := []string{id}
	if request := inspect.WithoutCaller(id); len(request) <= countersign.MaxIdentityBytes {
		ids = append(ids, request)
	}
	found, err := v.DB.FindAnswers(ctx, ids)
	for _, a := range found {
		items = append(items, MessageItem(a))
	}
	return items, err
}

// FindOwners returns the owner with an id, and those that carry outbox messages with it as their key or their own id.
func (v *View) FindOwners(ctx context.Context, id string) (items []model.Item, err error) {
	for _, owner := range []string{id, reserved.OwnerOfKey(id), reserved.OwnerOfMessage(id)} {
		if durable.CheckOwner(owner) != nil { // it is too long for an owner
			continue
		}
		i, _, err := v.ReadOwner(ctx, owner)
		if IsGone(err) {
			continue
		}
		if err != nil {
			return nil, err
		}
		items = append(items, i)
	}
	return items, nil
}

// FindDeliveries returns the deliveries with an id, also those that were refused or are only dead letters.
func (v *View) FindDeliveries(ctx context.Context, id string) (items []model.Item, err error) {
	keys := slices.Compact([]string{id, StoredKey(id)})
	found, err := v.DB.FindEvidence(ctx, keys)
	if err != nil {
		return nil, err
	}
	for _, r := range found {
		i := DeliveryItem(r)
		if err := v.CheckCall(ctx, &i); err != nil {
			return nil, err
		}
		items = append(items, i)
	}
	refused, err := v.Reader.FindRefused(ctx, StoredKey(id))
	if err != nil {
		return nil, err
	}
	letters, err := v.FindLetters(ctx, deadletter.Match{ID: id, Limit: occurrence.MaxPageLimit})
	if err != nil {
		return nil, err
	}
	for _, first := range refused {
		if slices.ContainsFunc(found, func(r ack.Record) bool { return r.Key == first.Key }) {
			continue
		}
		d, err := v.ReadDelivery(ctx, first.Key) // only all its refusals and letters say whether it was handled
		if IsGone(err) {
			continue
		}
		if err != nil {
			return nil, err
		}
		items = append(items, d.Item)
		letters = slices.DeleteFunc(letters, func(letter model.Item) bool { return letter.Subject == d.Item.Subject })
	}
	return WithLetters(items, letters), nil
}

// WithLetters notes the letters in the items of their deliveries, and adds those that have none.
func WithLetters(items, letters []model.Item) []model.Item {
	for _, letter := range letters {
		if at := slices.IndexFunc(items, func(i model.Item) bool { return i.Subject == letter.Subject }); at >= 0 {
			addLetter(&items[at], letter)
		} else {
			items = append(items, letter)
		}
	}
	return items
}

// FindPartitions returns the partitions of all observers that have a source.
func (v *View) FindPartitions(ctx context.Context, source string) (items []model.Item, err error) {
	observers, err := v.DB.ListObservers(ctx)
	if err != nil {
		return nil, err
	}
	var reqs []eventlog.ReadPartitions
	for _, o := range observers {
		reqs = append(reqs, eventlog.ReadPartitions{Key: o.Key, Source: source})
	}
	found, err := v.Reader.ReadPartitions(ctx, reqs)
	if err != nil {
		return nil, err
	}
	for i := range reqs {
		reqs[i].Skipped = true
		reqs[i].Limit = 1
	}
	skipped, err := v.Reader.ReadPartitions(ctx, reqs)
	for _, o := range observers {
		switch {
		case len(found[o.Key]) > 0:
			items = append(items, PartitionItem(o.Key, found[o.Key][0]))
		case len(skipped[o.Key]) > 0:
			items = append(items, caughtUpItem(o.Key, source))
		}
	}
	return items, err
}
