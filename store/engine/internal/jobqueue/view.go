package jobqueue

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Before a poll can look for due jobs, it must know the queues and kinds of its scope: the view. To save that round
// trip, a process caches the last view of each scope. The cached view only says what to read, and the same round trip
// checks it: see [ViewCache.ReadSmall].

// A View is a snapshot of some queues, and of the rows of their job kinds. It never changes once it was read.
type View struct {
	// Scopes has the scope of each queue, by the queue's key.
	Scopes   map[int64]countersign.Scope
	Triggers []schema.QueueTriggerRow
}

// SmallScope is how many kinds, queues or schedules a scope can have and still be polled by reading each of them, which
// takes one round trip. Larger scopes are polled through the wake indexes.
const SmallScope = 32

// IsLarge reports whether the view has more than [SmallScope] queues or kinds.
func (v View) IsLarge() bool {
	return len(v.Scopes) > SmallScope || len(v.Triggers) > SmallScope
}

// OnlyQueue returns the key of the scope's queue, or 0 if the scope is an event store.
func (v View) OnlyQueue(scope countersign.Scope) int64 {
	if !isEventStore(scope) {
		for key := range v.Scopes {
			return key
		}
	}
	return 0
}

// Views caches the last [View] of each scope. Claims and the ticks of schedules share it. The zero value is empty.
type Views struct{ caches PerScope[ViewCache] }

// Of returns the view cache of a scope, and creates it on first use.
func (v *Views) Of(scope countersign.Scope) *ViewCache {
	return v.caches.Of(scope, func() *ViewCache { return &ViewCache{scope: scope} })
}

// A ViewCache has the view of a scope that was read last. It can be outdated: [ViewCache.ReadSmall] checks it.
type ViewCache struct {
	scope countersign.Scope

	mu   sync.Mutex
	view View
}

// ReadSmall returns the current queues and kinds of a scope, and runs the caller's reads in the same round trip. add
// receives the cached view, and returns those reads. If that view turns out to be out of date, ReadSmall calls add with
// the new one and reads again.
//
// If the result is large, it is incomplete, and the caller must ignore its own reads.
func (c *ViewCache) ReadSmall(ctx context.Context, db driver.Reader, add func(View) []*driver.Read) (View, error) {
	known := c.Last()
	if known.IsLarge() && !isEventStore(c.scope) {
		queue := FindQueues(c.scope) // the queue may have been dropped and created again with another key
		if err := db.Read(ctx, &queue.Read); err != nil {
			return View{}, err
		}
		if !maps.Equal(ScopesByKey(queue), known.Scopes) {
			known = View{}
		}
	}
	for !known.IsLarge() {
		queues := FindQueues(c.scope)
		queues.Limit = SmallScope + 1
		triggers := findTriggersOf(known.Scopes)
		triggers.Limit = SmallScope + 1
		if err := db.Read(ctx, append([]*driver.Read{&queues.Read, &triggers.Read}, add(known)...)...); err != nil {
			return View{}, err
		}
		found := View{ScopesByKey(queues), triggers.Rows()}
		isSame := found.hasSameKeys(known)
		known = found
		if isSame {
			break
		}
	}
	c.keep(known) // safe even if the transaction rolls back, because the next call checks the view
	return known, nil
}

// Last returns the view that was read last, or an empty one.
func (c *ViewCache) Last() View {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.view
}

func (c *ViewCache) keep(view View) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.view = view
}

// hasSameKeys reports whether two views have the same queues and kinds, whatever the kinds' settings are.
func (v View) hasSameKeys(other View) bool {
	sameKey := func(a, b schema.QueueTriggerRow) bool { return a.Key() == b.Key() }
	return maps.Equal(v.Scopes, other.Scopes) && slices.EqualFunc(v.Triggers, other.Triggers, sameKey)
}

// isEventStore reports whether a scope stands for all queues of its event store.
func isEventStore(scope countersign.Scope) bool { return !scope.Application && scope.Namespace == "" }

// Covers reports whether a queue belongs to a scope.
func Covers(scope, queue countersign.Scope) bool {
	return scope == queue || (isEventStore(scope) && scope.EventStore == queue.EventStore)
}

// FindQueues returns the read for the queues that a scope covers.
func FindQueues(scope countersign.Scope) *table.Read[schema.QueueRow] {
	if isEventStore(scope) {
		return table.Find(queuesIn, schema.QueueRow{Scope: scope})
	}
	return table.Find(schema.QueueByScope, schema.QueueRow{Scope: scope})
}

// ScopesByKey returns the scope of each queue that a read has found, by the queue's key.
func ScopesByKey(queues *table.Read[schema.QueueRow]) map[int64]countersign.Scope {
	scopes := map[int64]countersign.Scope{}
	for row := range queues.Each {
		scopes[row.Key] = row.Scope
	}
	return scopes
}

func findTriggersOf(scopes map[int64]countersign.Scope) *table.Read[schema.QueueTriggerRow] {
	read := table.Find(QueueTriggersOf)
	for _, key := range slices.Sorted(maps.Keys(scopes)) {
		read.Add(schema.QueueTriggerRow{Queue: key})
	}
	return read
}

// ReadAll reads the complete view of a scope: all kinds of one queue, or of all queues of an event store.
func ReadAll(ctx context.Context, db driver.Reader, scope countersign.Scope) (View, error) {
	queues := FindQueues(scope)
	if err := db.Read(ctx, &queues.Read); err != nil {
		return View{}, err
	}
	return readTriggers(ctx, db, ScopesByKey(queues))
}

// ReadAllOf is [ReadAll] for several scopes, which can overlap.
func ReadAllOf(ctx context.Context, db driver.Reader, wanted []countersign.Scope) (View, error) {
	ofEventStores := table.Find(queuesIn)
	single := table.Find(schema.QueueByScope)
	for _, scope := range wanted {
		if isEventStore(scope) {
			ofEventStores.Add(schema.QueueRow{Scope: scope})
		} else {
			single.Add(schema.QueueRow{Scope: scope})
		}
	}
	if err := db.Read(ctx, &ofEventStores.Read, &single.Read); err != nil {
		return View{}, err
	}
	scopes := ScopesByKey(ofEventStores)
	maps.Copy(scopes, ScopesByKey(single))
	return readTriggers(ctx, db, scopes)
}

func readTriggers(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope) (View, error) {
	triggers := findTriggersOf(scopes)
	if err := db.Read(ctx, &triggers.Read); err != nil {
		return View{}, err
	}
	return View{scopes, triggers.Rows()}, nil
}

// ReadView reads a view that has only the kinds with the given keys. It leaves out those that don't exist in the scope.
func ReadView(ctx context.Context, db driver.Reader, scope countersign.Scope, keys []schema.QueueTriggerKey) (View, error) {
	triggers := table.Find(QueueTriggerByID)
	var queueKeys []int64
	for _, key := range keys {
		triggers.Add(schema.QueueTriggerRow{Queue: key.Queue, Trigger: key.Trigger})
		queueKeys = append(queueKeys, key.Queue)
	}
	scopes, err := ScopesOf(ctx, db, scope, queueKeys, &triggers.Read)
	if err != nil {
		return View{}, err
	}
	return ViewOf(scopes, triggers.Rows()), nil
}

// ViewOf returns a view of the given queues. It deletes the kinds of all other queues from triggers.
func ViewOf(scopes map[int64]countersign.Scope, triggers []schema.QueueTriggerRow) View {
	isOutside := func(row schema.QueueTriggerRow) bool {
		_, ok := scopes[row.Queue]
		return !ok
	}
	return View{scopes, slices.DeleteFunc(triggers, isOutside)}
}

// ScopesOf reads the queues with the given keys, and returns the scopes of those that belong to scope. It runs the
// reads in more in the same round trip, unless keys is empty.
func ScopesOf(ctx context.Context, db driver.Reader, scope countersign.Scope, keys []int64, more ...*driver.Read) (map[int64]countersign.Scope, error) {
	if len(keys) == 0 {
		return nil, nil
	}
	queues := table.Find(QueueByKey)
	for _, key := range slices.Compact(slices.Sorted(slices.Values(keys))) {
		queues.Add(schema.QueueRow{Key: key})
	}
	if err := db.Read(ctx, append(more, &queues.Read)...); err != nil {
		return nil, err
	}
	scopes := ScopesByKey(queues)
	maps.DeleteFunc(scopes, func(_ int64, queue countersign.Scope) bool { return !Covers(scope, queue) })
	return scopes, nil
}

// MaxScopes is how many scopes a cache holds before it is cleared. It bounds the memory of programs whose scopes keep
// changing.
const MaxScopes = 10_000

// PerScope caches one value for each scope that a process polls. It forgets all values when it reaches [MaxScopes]. It
// is safe for concurrent use, and the zero value is empty.
type PerScope[T any] struct {
	mu     sync.Mutex
	states map[countersign.Scope]*T
}

// Of returns the state of a scope, and creates it if there is none.
func (s *PerScope[T]) Of(scope countersign.Scope, create func() *T) *T {
	s.mu.Lock()
	defer s.mu.Unlock()
	state := s.states[scope]
	if state != nil {
		return state
	}
	if len(s.states) >= MaxScopes {
		clear(s.states)
	}
	state = create()
	txn.Put(&s.states, scope, state)
	return state
}
