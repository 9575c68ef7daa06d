package jobs

import (
	"context"
	"maps"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A queueView is what a process knows of the triggers in some queues. It never changes once it was read.
type queueView struct {
	scopes        map[int64]countersign.Scope // of the queues
	queueTriggers []schema.QueueTriggerRow
}

// smallScope is how many triggers, queues or schedules a scope can have and still be polled by a look at each of them. That takes
// one read, and sees at once what older releases have written. Larger scopes are polled through the wake indexes.
const smallScope = 32

func (v queueView) isLarge() bool {
	return len(v.scopes) > smallScope || len(v.queueTriggers) > smallScope
}

// onlyQueue returns the key of the scope's queue, or 0 if the scope is an event store.
func (v queueView) onlyQueue(scope countersign.Scope) int64 {
	if !isEventStore(scope) {
		for key := range v.scopes {
			return key
		}
	}
	return 0
}

func (v queueView) hasSameKeys(other queueView) bool {
	sameKey := func(a, b schema.QueueTriggerRow) bool { return a.Key() == b.Key() }
	return maps.Equal(v.scopes, other.scopes) && slices.EqualFunc(v.queueTriggers, other.queueTriggers, sameKey)
}

// isEventStore reports whether a scope stands for all queues of its event store.
func isEventStore(scope countersign.Scope) bool { return !scope.Application && scope.Namespace == "" }

func covers(scope, queue countersign.Scope) bool {
	return scope == queue || isEventStore(scope) && scope.EventStore == queue.EventStore
}

// findQueues returns the read for the queues that a scope covers.
func findQueues(scope countersign.Scope) *table.Read[schema.QueueRow] {
	if isEventStore(scope) {
		return queuesIn.Find(schema.QueueRow{Scope: scope})
	}
	return schema.QueueByScope.Find(schema.QueueRow{Scope: scope})
}

func scopesByKey(queues *table.Read[schema.QueueRow]) map[int64]countersign.Scope {
	scopes := map[int64]countersign.Scope{}
	for row := range queues.Each {
		scopes[row.Key] = row.Scope
	}
	return scopes
}

func findTriggersOf(scopes map[int64]countersign.Scope) *table.Read[schema.QueueTriggerRow] {
	read := queueTriggersOf.Find()
	for _, key := range slices.Sorted(maps.Keys(scopes)) {
		read.Add(schema.QueueTriggerRow{Queue: key})
	}
	return read
}

// readQueueTriggers returns all triggers in a queue, or in all queues of an event store.
func (q *Queues) readQueueTriggers(ctx context.Context, scope countersign.Scope) (queueView, error) {
	queues := findQueues(scope)
	if err := q.db.Read(ctx, &queues.Read); err != nil {
		return queueView{}, err
	}
	scopes := scopesByKey(queues)
	triggers := findTriggersOf(scopes)
	if err := q.db.Read(ctx, &triggers.Read); err != nil {
		return queueView{}, err
	}
	return queueView{scopes, triggers.Rows()}, nil
}

// readSmallScope returns the queues and triggers of a scope. In the same query it reads what else the caller wants to know of
// them: add gets the view of the last time, and returns the reads. If that view was outdated, it reads again.
//
// If the result is large, it is incomplete, and the caller's reads don't count.
func (q *Queues) readSmallScope(ctx context.Context, state *scopeState, add func(queueView) []*driver.Read) (queueView, error) {
	known := state.lastView()
	if known.isLarge() && !isEventStore(state.scope) {
		queue := findQueues(state.scope) // it can have been dropped, and have another key now
		if err := q.db.Read(ctx, &queue.Read); err != nil {
			return queueView{}, err
		}
		if !maps.Equal(scopesByKey(queue), known.scopes) {
			known = queueView{}
		}
	}
	for !known.isLarge() {
		queues := findQueues(state.scope)
		queues.Limit = smallScope + 1
		triggers := findTriggersOf(known.scopes)
		triggers.Limit = smallScope + 1
		if err := q.db.Read(ctx, append([]*driver.Read{&queues.Read, &triggers.Read}, add(known)...)...); err != nil {
			return queueView{}, err
		}
		found := queueView{scopesByKey(queues), triggers.Rows()}
		isSame := found.hasSameKeys(known)
		known = found
		if isSame {
			break
		}
	}
	state.keepView(known) // also if a transaction rolls back: the next call checks it
	return known, nil
}

// readView returns those of the triggers that exist in the scope.
func (q *Queues) readView(ctx context.Context, scope countersign.Scope, keys []schema.QueueTriggerKey) (queueView, error) {
	triggers := queueTriggerByID.Find()
	var queueKeys []int64
	for _, key := range keys {
		triggers.Add(schema.QueueTriggerRow{Queue: key.Queue, Trigger: key.Trigger})
		queueKeys = append(queueKeys, key.Queue)
	}
	scopes, err := q.scopesOf(ctx, scope, queueKeys, &triggers.Read)
	if err != nil {
		return queueView{}, err
	}
	return viewOf(scopes, triggers.Rows()), nil
}

// viewOf leaves out the triggers of other queues.
func viewOf(scopes map[int64]countersign.Scope, triggers []schema.QueueTriggerRow) queueView {
	isOutside := func(row schema.QueueTriggerRow) bool {
		_, ok := scopes[row.Queue]
		return !ok
	}
	return queueView{scopes, slices.DeleteFunc(triggers, isOutside)}
}

// scopesOf returns the scopes of those queues that the scope covers. It carries out more reads in the same query.
func (q *Queues) scopesOf(ctx context.Context, scope countersign.Scope, keys []int64, more ...*driver.Read) (map[int64]countersign.Scope, error) {
	if len(keys) == 0 {
		return nil, nil
	}
	queues := queueByKey.Find()
	for _, key := range slices.Compact(slices.Sorted(slices.Values(keys))) {
		queues.Add(schema.QueueRow{Key: key})
	}
	if err := q.db.Read(ctx, append(more, &queues.Read)...); err != nil {
		return nil, err
	}
	scopes := scopesByKey(queues)
	maps.DeleteFunc(scopes, func(_ int64, queue countersign.Scope) bool { return !covers(scope, queue) })
	return scopes, nil
}
