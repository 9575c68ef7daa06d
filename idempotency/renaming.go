package idempotency

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/once"
)

// A response is stored under the name of its route, which has the names of the path's variables. This file keeps the
// keys valid when a variable is renamed, also those that have no link from their URL (see link.go):
//
//  1. The first request to a [shape] stores the shape's first names: those that have responses by then, and a
//     head. That is its own name, unless only others have responses. The list never changes and is never
//     pruned, so each process reads it once.
//  2. A request locks its key under the first names and its own. So all requests of a shape meet at the head.
//     The other first names may be those of mounted routes, so a record there counts only if it is of the same
//     request. That includes the whole URL.
//  3. If its own name is not the head, it also stores a link under the head. Other names find the response by that.
//     And as each request inserts a record there, two can't both commit, even if one has read an old snapshot.
//
// So a route that was never renamed stores no such link. A link is no copy, so that one erasure removes the
// response. Mounted routes have no head: see mount.go.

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

// findUnderAllNames returns the record that the request has under a name of its route, or nil. It can be a link.
// A record under its own name wins.
func (a *answers[T]) findUnderAllNames(key once.Key, found records) *once.Record {
	if own := found[idOf(key)]; own != nil {
		return own
	}
	for _, name := range slices.Sorted(slices.Values(a.firstNames)) {
		record := found[messageID{name, key.ID}]
		if record != nil && (name == a.head() || record.BodySum == key.BodySum || a.hasContent(*record)) {
			return record
		}
	}
	return nil
}

// listHandlers returns the handlers that have answers and begin with prefix. It finds none in a store that has no port.
func listHandlers(ctx context.Context, tx once.Tx, prefix string) ([]string, error) {
	p := port.Of(tx)
	if p == nil {
		return nil, nil
	}
	return p.ListHandlers(ctx, prefix)
}
