package idempotency

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign/internal/messagelock"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/once"
)

// records are those of the ids that a request has locked. An id without a record is missing.
type records map[messageID]*once.Record

// lockResponse locks all ids that lead to the request's response, and returns that or nil. key has the id of the
// request's route.
func (a *answers[T]) lockResponse(ctx context.Context, tx once.Tx, key once.Key) (*once.Record, error) {
	a.hasURLLink = false
	found, err := lockAll(ctx, tx, messagelock.Request{Keys: a.keysToLock(key), Own: key})
	if err != nil {
		return nil, err
	}
	if record := a.findUnderAllNames(key, found); record != nil {
		return follow(ctx, tx, key, record)
	}
	if a.isMounted() && found[a.mountID(key)] != nil {
		return followMount(ctx, tx, key, found[a.mountID(key)])
	}
	return a.findByURL(ctx, tx, key, found)
}

// recordResponse stores a response, and what leads to it from the other ids that [answers.lockResponse] has locked.
func (a *answers[T]) recordResponse(ctx context.Context, tx once.Tx, record once.Record) error {
	err := tx.RecordAnswer(ctx, record)
	switch {
	case err != nil:
	case a.isMounted():
		err = recordPointer(ctx, tx, a.mountID(record.Key).in(record.Key), record.Handler)
	case a.head() != record.Handler:
		err = recordLink(ctx, tx, messageID{a.head(), record.ID}, record.Key)
	}
	if err != nil {
		return err
	}
	return a.linkFromURL(ctx, tx, record.Key)
}

// keysToLock returns key under each id of the request, in ascending order, so that requests can't deadlock.
func (a *answers[T]) keysToLock(key once.Key) []once.Key {
	keys := append(make([]once.Key, 0, len(a.firstNames)+4), key)
	for _, name := range a.firstNames {
		keys = append(keys, messageID{name, key.ID}.in(key))
	}
	if a.isMounted() {
		keys = append(keys, a.mountID(key).in(key))
	}
	if a.url != nil {
		keys = append(keys, a.url.plain.in(key), a.url.hashed.in(key))
	}
	slices.SortFunc(keys, func(a, b once.Key) int {
		return cmp.Or(cmp.Compare(a.Handler, b.Handler), cmp.Compare(a.ID, b.ID))
	})
	return slices.Compact(keys)
}

// lockAll takes one round trip on a backend. A user's wrapper of the transaction sees a LockMessage for each key.
func lockAll(ctx context.Context, tx once.Tx, req messagelock.Request) (records, error) {
	found := records{}
	if p, ok := port.OfBackend(tx).(messagelock.Port); ok {
		all, err := p.LockMessages(ctx, req)
		for i := range all {
			found[idOf(all[i].Key)] = &all[i]
		}
		return found, err
	}
	for _, key := range req.Keys {
		record, err := tx.LockMessage(ctx, key)
		if err != nil {
			return nil, err
		}
		if record != nil {
			found[idOf(key)] = record
		}
	}
	return found, nil
}
