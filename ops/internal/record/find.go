package ops

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
)

// findSchedules leaves out a schedule that is named after its trigger, because that name stands for the trigger.
func (l *look) findSchedules(ctx context.Context, id string) (items []Item, err error) {
	scopes, err := l.scopes(ctx)
	if err != nil {
		return nil, err
	}
	found, err := l.reader.FindSchedules(ctx, scopes, id)
	for _, scope := range scopes {
		if s, exists := found[scope]; exists && s.Trigger != id {
			items = append(items, scheduleItem(scope, s))
		}
	}
	return items, err
}

func (l *look) findMessages(ctx context.Context, id string) ([]Item, error) {
	answered, err := l.findAnswered(ctx, id)
	if err != nil {
		return nil, err
	}
	failing, err := l.findUnanswered(ctx, id)
	return append(answered, failing...), err
}

func (l *look) findUnanswered(ctx context.Context, id string) ([]Item, error) {
	return l.findFailing(ctx, deadletter.Match{ID: id, Limit: mostOfOneRead})
}

func (l *look) findAnswered(ctx context.Context, id string) (items []Item, err error) {
	ids := []string{id}
	if request := inspect.WithoutCaller(id); len(request) <= countersign.MaxIdentityBytes {
		ids = append(ids, request)
	}
	found, err := l.db.FindAnswers(ctx, ids)
	for _, a := range found {
		items = append(items, messageItem(a))
	}
	return items, err
}

func (l *look) findOwners(ctx context.Context, id string) (items []Item, err error) {
	for _, owner := range []string{id, reserved.OwnerOfKey(id), reserved.OwnerOfMessage(id)} {
		if durable.CheckOwner(owner) != nil { // it is too long for an owner
			continue
		}
		i, _, err := l.readOwner(ctx, owner)
		if isGone(err) {
			continue
		}
		if err != nil {
			return nil, err
		}
		items = append(items, i)
	}
	return items, nil
}

func (l *look) findDeliveries(ctx context.Context, id string) (items []Item, err error) {
	keys := slices.Compact([]string{id, storedKey(id)})
	found, err := l.db.FindEvidence(ctx, keys)
	if err != nil {
		return nil, err
	}
	for _, r := range found {
		i := deliveryItem(r)
		if err := l.checkCall(ctx, &i); err != nil {
			return nil, err
		}
		items = append(items, i)
	}
	refused, err := l.reader.FindRefused(ctx, storedKey(id))
	if err != nil {
		return nil, err
	}
	for _, d := range refused {
		if !slices.ContainsFunc(found, func(r ack.Record) bool { return r.Key == d.Key }) {
			items = append(items, refusedItem(d))
		}
	}
	letters, err := l.findLetters(ctx, deadletter.Match{ID: id, Limit: occurrence.MaxPageLimit})
	return withLetters(items, letters), err
}

// withLetters notes the letters in the items of their deliveries, and adds those that have none.
func withLetters(items, letters []Item) []Item {
	for _, letter := range letters {
		if at := slices.IndexFunc(items, func(i Item) bool { return i.Subject == letter.Subject }); at >= 0 {
			items[at].addLetter(letter)
		} else {
			items = append(items, letter)
		}
	}
	return items
}

// findPartitions returns the partitions of all observers that have a source.
func (l *look) findPartitions(ctx context.Context, source string) (items []Item, err error) {
	observers, err := l.db.ListObservers(ctx)
	if err != nil {
		return nil, err
	}
	var reqs []eventlog.ReadPartitions
	for _, o := range observers {
		reqs = append(reqs, eventlog.ReadPartitions{Key: o.Key, Source: source})
	}
	found, err := l.reader.ReadPartitions(ctx, reqs)
	if err != nil {
		return nil, err
	}
	for i := range reqs {
		reqs[i].Skipped = true
		reqs[i].Limit = 1
	}
	skipped, err := l.reader.ReadPartitions(ctx, reqs)
	for _, o := range observers {
		switch {
		case len(found[o.Key]) > 0:
			items = append(items, partitionItem(o.Key, found[o.Key][0]))
		case len(skipped[o.Key]) > 0:
			items = append(items, caughtUpItem(o.Key, source))
		}
	}
	return items, err
}
