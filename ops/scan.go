package ops

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
)

// Scan returns what [Find] returns, and the records that no index leads to. Use it before you erase the data of a person. It reads the
// names of all jobs, schedules, messages, deliveries, owners and effects, so its time grows with the store. It does not search payloads.
//
// A record is found if the id is one of its names, or a whole part of one, between characters that are neither letters nor digits. So
// "customer-7" finds "welcome-customer-7", the ticks of a schedule with this id and the HTTP requests of this caller, but not
// "customer-70". The names of a job are your id, its unique key and its order key. A message of relay.Send that is found by its ID,
// and not by its key, is returned as an effect.
//
// Scan also returns the jobs that a found record has recorded, directly or through other jobs, and the jobs and outbox messages that
// have the id of a found job in a name. The store does not know what has sent any other outbox message.
//
// A store that is not built on package engine is a [*store.UnsupportedError].
func Scan(ctx context.Context, db store.Backend, id string) ([]Item, error) {
	if err := errors.Join(check(ctx, db), countersign.CheckIdentity("id", id)); err != nil {
		return nil, err
	}
	all, err := Find(ctx, db, id)
	if err != nil {
		return nil, err
	}
	l, err := newLook(ctx, db)
	if err != nil {
		return nil, err
	}
	scopes, err := l.scopes(ctx)
	if err != nil {
		return nil, err
	}
	subjects, err := l.reader.Scan(ctx, scopes, id)
	if err != nil {
		return nil, err
	}
	isFound := map[countersign.Subject]bool{}
	for _, i := range all {
		isFound[i.Subject] = true
	}
	for _, s := range subjects {
		if isFound[s] {
			continue
		}
		isFound[s] = true
		i, err := l.read(ctx, s)
		if isGone(err) || i.State == stateNotAnswered && err == nil {
			continue
		}
		if err != nil {
			return nil, err
		}
		all = append(all, i)
	}
	return all, nil
}
