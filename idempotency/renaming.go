package idempotency

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/handlertx"
	"github.com/countersign/countersign/once"
)

// A response is stored under the name of its route, which has the names of the path's variables. Processes of
// all releases lock it and look for it there. This file keeps the keys valid when a variable is renamed:
//
//  1. The first request to a [shape] stores the shape's first names: those that have responses by then, and a
//     head. That is its own name, unless only others have responses. The list never changes and is never
//     pruned, so each process reads it once.
//  2. A request locks its key under the first names and its own, in ascending order. So all requests of a shape
//     meet at the head, and they can't deadlock. The other first names may be those of mounted routes, so a record
//     there counts only if it is of the same request. That includes the whole URL.
//  3. If its own name is not the head, it also stores a link under the head. Other names find the response by that.
//     And as each request inserts a record there, two can't both commit, even if one has read an old snapshot.
//
// So a route that was never renamed locks and stores one record for a request, on one shard. We rejected a
// second record under the shape itself, because every request would pay for it. A link is no copy, so that one
// erasure removes the response. Mounted routes have no head: see mount.go.

// shapesHandler has the first names of each shape as its answer. The shape is the id. It is stored format.
const shapesHandler = "countersign:routes"

// loadFirstNames sets a.firstNames.
func (a *answers[T]) loadFirstNames(ctx context.Context) error {
	if a.shape.text == "" {
		return nil
	}
	key := once.Key{Handler: shapesHandler, ID: shorten(a.shape.text)}
	if a.isMounted() {
		key = mountedNamesKey(a.route)
	}
	if known, ok := a.names.Load(key.ID); ok {
		a.firstNames = known.([]string)
		return nil
	}
	// In the request's transaction, the lock would hold up the whole route while the handler runs.
	err := a.db.InTx(ctx, func(ctx context.Context, tx T) (err error) {
		a.firstNames, err = a.registerNames(ctx, tx, key)
		return err
	})
	if err != nil {
		return err
	}
	a.names.Store(key.ID, a.firstNames)
	return nil
}

// registerNames returns the first names that are stored under key, and stores them if there are none.
func (a *answers[T]) registerNames(ctx context.Context, tx once.Tx, key once.Key) ([]string, error) {
	record, err := tx.LockMessage(ctx, key)
	if err != nil {
		return nil, err
	}
	var names []string
	if record != nil && json.Unmarshal(record.Answer, &names) == nil && len(names) > 0 {
		return names, nil
	}
	names, err = listHandlers(ctx, tx, a.shape.prefix)
	if err != nil {
		return nil, err
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !a.shape.has(name) })
	head := a.route
	if !a.isMounted() && !slices.Contains(names, head) {
		if head, err = firstUnmounted(ctx, tx, names, a.route); err != nil {
			return nil, err
		}
	}
	names = withHead(names, head)
	if record != nil { // an operator has erased the list
		return names, nil
	}
	text, err := json.Marshal(names)
	if err != nil {
		return nil, err
	}
	ctx = countersign.WithDataSubject(ctx, "") // the list serves all callers
	return names, tx.RecordAnswer(ctx, once.Record{Key: key, Answer: text})
}

// withHead returns the names with head at their beginning, and nowhere else.
func withHead(names []string, head string) []string {
	others := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == head })
	return slices.Insert(others, 0, head)
}

// head returns the name under which all requests of the route store a record. For a mounted route, it is its own.
func (a *answers[T]) head() string {
	if len(a.firstNames) == 0 {
		return a.route
	}
	return a.firstNames[0]
}

// lockUnderAllNames is LockMessage for a route that has had other names. A record under its own name wins,
// because older releases know no other.
func (a *answers[T]) lockUnderAllNames(ctx context.Context, tx once.Tx, key once.Key) (*once.Record, error) {
	names := withHead(a.firstNames, key.Handler)
	slices.Sort(names)
	var found *once.Record
	for _, name := range names {
		record, err := tx.LockMessage(ctx, withHandler(key, name))
		if err != nil {
			return nil, err
		}
		if record == nil {
			continue
		}
		isOfRoute := name == a.head() || record.BodySum == key.BodySum || a.hasContent(*record)
		if name == key.Handler || found == nil && isOfRoute {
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
	return lockLinked(ctx, tx, withHandler(key, target), found)
}

// lockLinked returns the record of target, which the record from leads to.
func lockLinked(ctx context.Context, tx once.Tx, target once.Key, from *once.Record) (*once.Record, error) {
	record, err := tx.LockMessage(ctx, target)
	if record == nil && err == nil { // pruning has deleted the response, and is about to delete the link
		return &once.Record{Key: from.Key}, nil // as if it was erased
	}
	return record, err
}

// A link leads to the response under another name. An older release reads it as the problem "unavailable".
type link struct {
	handlertx.Link
	response
}

// recordUnderAllNames is RecordAnswer after [answers.lockUnderAllNames].
func (a *answers[T]) recordUnderAllNames(ctx context.Context, tx once.Tx, record once.Record) error {
	if err := tx.RecordAnswer(ctx, record); err != nil {
		return err
	}
	if a.head() == record.Handler {
		return nil
	}
	text, err := json.Marshal(link{handlertx.Link{AnsweredBy: record.Handler}, unavailable.response("")})
	if err != nil {
		return err
	}
	return tx.RecordAnswer(ctx, once.Record{Key: withHandler(record.Key, a.head()), Answer: text})
}

func withHandler(key once.Key, handler string) once.Key {
	key.Handler = handler
	return key
}

// listHandlers returns the handlers that have answers and begin with prefix. It finds none in a store that has no port.
func listHandlers(ctx context.Context, tx once.Tx, prefix string) ([]string, error) {
	p := port.Of(tx)
	if p == nil {
		return nil, nil
	}
	return p.ListHandlers(ctx, prefix)
}
