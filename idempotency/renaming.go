package idempotency

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/once"
)

// A response is stored under the name of its route, which has the names of the path's variables. Processes of
// all releases lock it and look for it there. This file keeps the keys valid when a variable is renamed:
//
//  1. The first request to a [shape] stores the shape's first names: those that have responses by then, or else
//     its own. The list never changes and is never pruned, so each process reads it once.
//  2. A request locks its key under the first names, in their order, and then under its own. So all requests of
//     a shape meet at the head of the list, and they can't deadlock.
//  3. If its own name is not the head, it also stores a link under the head. Other names find the response by that.
//     And as each request inserts a record there, two can't both commit, even if one has read an old snapshot.
//
// So a route that was never renamed locks and stores one record for a request, on one shard. We rejected a
// second record under the shape itself, because every request would pay for it. A link is no copy, so that one
// erasure removes the response.

// shapesHandler has the first names of each shape as its answer. The shape is the id. It is stored format.
const shapesHandler = "countersign:routes"

// firstNamesOf returns the first names of a shape. own is the name that it has in this process.
func (s *service[T]) firstNamesOf(ctx context.Context, of shape, own string) ([]string, error) {
	if of.text == "" {
		return nil, nil
	}
	if known, ok := s.names.Load(of.text); ok {
		return known.([]string), nil
	}
	var names []string
	// In the request's transaction, the lock would hold up the whole route while the handler runs.
	err := s.db.InTx(ctx, func(ctx context.Context, tx T) (err error) {
		names, err = registerShape(ctx, tx, of, own)
		return err
	})
	if err != nil {
		return nil, err
	}
	s.names.Store(of.text, names)
	return names, nil
}

// registerShape returns the first names of a shape, and stores them if it is new.
func registerShape(ctx context.Context, tx once.Tx, of shape, own string) ([]string, error) {
	key := once.Key{Handler: shapesHandler, ID: shorten(of.text)}
	record, err := tx.LockMessage(ctx, key)
	if err != nil {
		return nil, err
	}
	var names []string
	if record != nil && json.Unmarshal(record.Answer, &names) == nil && len(names) > 0 {
		return names, nil
	}
	names, err = handlertx.ListHandlers(ctx, tx, of.prefix)
	if err != nil {
		return nil, err
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !of.has(name) })
	if len(names) == 0 {
		names = []string{own}
	}
	if record != nil { // an operator has erased the list
		return names, nil
	}
	if i := slices.Index(names, own); i > 0 { // so that it needs no links
		names[0], names[i] = own, names[0]
	}
	text, err := json.Marshal(names)
	if err != nil {
		return nil, err
	}
	return names, tx.RecordAnswer(ctx, once.Record{Key: key, Answer: text})
}

// lockUnderAllNames is LockMessage for a route that has had other names. A record under its own name wins,
// because older releases know no other.
func lockUnderAllNames(ctx context.Context, tx once.Tx, key once.Key, firstNames []string) (*once.Record, error) {
	names := firstNames
	if !slices.Contains(names, key.Handler) {
		names = slices.Concat(names, []string{key.Handler})
	}
	var found *once.Record
	for _, name := range names {
		record, err := tx.LockMessage(ctx, withHandler(key, name))
		if err != nil {
			return nil, err
		}
		if record != nil && (found == nil || name == key.Handler) {
			found = record
		}
	}
	if found == nil || found.Refused {
		return found, nil
	}
	target := handlertx.Follow(found.Answer)
	if target == "" {
		return found, nil
	}
	record, err := tx.LockMessage(ctx, withHandler(key, target))
	if record == nil && err == nil { // pruning has deleted the response, and is about to delete the link
		return &once.Record{Key: found.Key}, nil // as if it was erased
	}
	return record, err
}

// A link leads to the response under another name. An older release reads it as the problem "unavailable".
type link struct {
	handlertx.Link
	response
}

// recordUnderAllNames is RecordAnswer after [lockUnderAllNames].
func recordUnderAllNames(ctx context.Context, tx once.Tx, record once.Record, firstNames []string) error {
	if err := tx.RecordAnswer(ctx, record); err != nil {
		return err
	}
	if len(firstNames) == 0 || firstNames[0] == record.Handler {
		return nil
	}
	text, err := json.Marshal(link{handlertx.Link{AnsweredBy: record.Handler}, unavailable.response("")})
	if err != nil {
		return err
	}
	return tx.RecordAnswer(ctx, once.Record{Key: withHandler(record.Key, firstNames[0]), Answer: text})
}

func withHandler(key once.Key, handler string) once.Key {
	key.Handler = handler
	return key
}
