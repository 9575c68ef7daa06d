package ops

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/search"
	"github.com/countersign/countersign/store"
)

// Scan returns what [Find] returns, and the records that no index leads to. Use it before you erase the data of a person. It reads the
// names of all jobs, schedules, messages, deliveries, owners and effects, so its time grows with the store. It does not search payloads.
//
// A record is found if the id is one of its names, or a whole part of one, between characters that are neither letters nor digits. So
// "customer-7" finds "welcome-customer-7", the ticks of a schedule with this id and the HTTP requests of this caller, but not
// "customer-70". The names of a job are your id, its unique key and its order key. An outbox message that is not found by its key or
// its owner is returned as an effect.
//
// Scan also returns the jobs and outbox messages that a found record has caused, directly or through others, and those that have the id
// of a found job in a name. With an outbox message it returns what a consumer has stored under the id of its publication.
//
// A store that is not built on package engine is a [*store.UnsupportedError].
func Scan(ctx context.Context, db store.Backend, id string) ([]Item, error) {
	if err := errors.Join(check(ctx, db), countersign.CheckIdentity("id", id)); err != nil {
		return nil, err
	}
	return search.Scan(ctx, storeOf(db), id)
}
