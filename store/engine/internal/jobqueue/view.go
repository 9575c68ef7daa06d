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

// Before a poll can look for due jobs, it must know the queues and job kinds of its scope (one queue, or all queues of
// an event store). That list is the scope's view. To save the round trip for it, a process caches the last view of each
// scope. The cached view only says what to read, and the same round trip checks it: see [ViewCache.ReadSmall].

// A View is a snapshot of some queues, and of the rows of their job kinds. It never changes once it was read.
type View struct {
	// Scopes names each queue by its event store and namespace. The map's key is the queue's primary key.
	Scopes   map[int64]countersign.Scope
	Triggers []schema.QueueTriggerRow
}

// SmallScope is the maximum number of job kinds, queues or schedules that a poll checks one by one, in one round trip.
// If there are more, the poll instead scans an index that covers the jobs of all kinds, or all schedules.
const SmallScope = 32

// IsLarge reports whether the snapshot has more than [SmallScope] queues or job kinds, too many for a poll to read each
// of them.
func (v View) IsLarge() bool {
	return len(v.Scopes) > SmallScope || len(v.Triggers) > SmallScope
}

// OnlyQueue returns the primary key of the single queue that scope names. It returns 0 if scope stands for all queues
// of an event store, or if v has no queue.
func (v View) OnlyQueue(scope countersign.Scope) int64 {
	if !isEventStore(scope) {
		for key := range v.Scopes {
			return key
		}
	}
	return 0
}

// Views caches the last snapshot of the queues and job kinds of each scope that a process polls. The polls for due jobs
// and for due schedules share it. The zero value is empty.
type Views struct{ caches PerScope[ViewCache] }

// Of returns the cache for the queues and job kinds of scope, and creates that cache on first use.
func (v *Views) Of(scope countersign.Scope) *ViewCache {
	return v.caches.Of(scope, func() *ViewCache { return &ViewCache{scope: scope} })
}

// A ViewCache has the queues and job kinds of one scope, as they were read last. They can be outdated:
// [ViewCache.ReadSmall] checks them.
type ViewCache struct {
	scope countersign.Scope

	mu   sync.Mutex
	view View
}

// ReadSmall reads the current queues and job kinds, and refreshes the cache with them. The caller can add its own
// queries to the same round trip: add receives the cached queues and kinds, and returns those queries. If the cache was
// out of date, ReadSmall calls add with the new queues and kinds, and reads again.
//
// A result with more than [SmallScope] queues or kinds is incomplete. The caller must then ignore the results of its
// own queries.
func (c *ViewCache) ReadSmall(ctx context.Context, db driver.Reader, add func(View) []*driver.Read) (View, error) {
	known := c.Last()
	if known.IsLarge() && !isEventStore(c.scope) {
		// Check the queue's primary key, because the queue may have been dropped and created again since it was cached.
		queue := FindQueues(c.scope)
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
	// Cache the queues and job kinds that were just read. That is safe even if the reading transaction rolls back,
	// because the next call of ReadSmall compares them with the database.
	c.keep(known)
	return known, nil
}

// Last returns the queues and job kinds that were read last, or an empty snapshot before the first read.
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

// hasSameKeys reports whether two snapshots have the same queues and job kinds, whatever the kinds' settings are.
func (v View) hasSameKeys(other View) bool {
	sameKey := func(a, b schema.QueueTriggerRow) bool { return a.Key() == b.Key() }
	return maps.Equal(v.Scopes, other.Scopes) && slices.EqualFunc(v.Triggers, other.Triggers, sameKey)
}

// isEventStore reports whether a scope stands for all queues of its event store.
func isEventStore(scope countersign.Scope) bool { return !scope.Application && scope.Namespace == "" }

// Covers reports whether scope includes queue: scope names that very queue, or stands for all queues of its event
// store.
func Covers(scope, queue countersign.Scope) bool {
	return scope == queue || (isEventStore(scope) && scope.EventStore == queue.EventStore)
}

// FindQueues returns the query for the queue that scope names, or for all queues if scope stands for a whole event
// store.
func FindQueues(scope countersign.Scope) *table.Read[schema.QueueRow] {
	if isEventStore(scope) {
		return table.Find(queuesIn, schema.QueueRow{Scope: scope})
	}
	return table.Find(schema.QueueByScope, schema.QueueRow{Scope: scope})
}

// ScopesByKey returns the scope (event store and namespace) of each queue that a read has found, by the queue's primary
// key.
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

// ReadAll reads the queues that scope covers, and all their job kinds. scope is one queue, or all queues of an event
// store.
func ReadAll(ctx context.Context, db driver.Reader, scope countersign.Scope) (View, error) {
	queues := FindQueues(scope)
	if err := db.Read(ctx, &queues.Read); err != nil {
		return View{}, err
	}
	return readTriggers(ctx, db, ScopesByKey(queues))
}

// ReadAllOf reads the queues that any of the wanted scopes covers, and all their job kinds. The scopes can overlap.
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

// ReadView reads the rows of the job kinds with the given keys, and their queues. It leaves out the kinds that don't
// exist, or whose queues are outside scope.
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

// ViewOf builds a snapshot from the given queues (scopes) and rows of job kinds (triggers). It leaves out the kinds of
// other queues. It filters triggers in place, so the caller must not use that slice afterwards.
func ViewOf(scopes map[int64]countersign.Scope, triggers []schema.QueueTriggerRow) View {
	isOutside := func(row schema.QueueTriggerRow) bool {
		_, ok := scopes[row.Queue]
		return !ok
	}
	return View{scopes, slices.DeleteFunc(triggers, isOutside)}
}

// ScopesOf reads the queues with the given primary keys, and returns each queue's event store and namespace. It leaves
// out the queues that scope does not cover. The additional reads in the argument more run in the same round trip. If
// keys is empty, nothing is read.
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

// MaxScopes is for how many scopes (queues or event stores) a cache holds entries before it is cleared. It bounds the
// memory of programs that keep polling new scopes.
const MaxScopes = 10_000

// PerScope caches one value for each scope (a queue, or all queues of an event store) that a process polls. It forgets
// all values when it reaches [MaxScopes]. It is safe for concurrent use, and the zero value is empty.
type PerScope[T any] struct {
	mu     sync.Mutex
	states map[countersign.Scope]*T
}

// Of returns the cached value for scope. If there is none, it caches and returns the result of create.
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
