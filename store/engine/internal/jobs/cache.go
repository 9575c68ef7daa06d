package jobs

import (
	"context"
	"slices"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/trigger"
)

// A Cache has the triggers that were read last, for all handles of a process on one database. The zero value is empty.
type Cache struct {
	mu            sync.Mutex
	triggers      map[triggerKey]compiledTrigger
	queueTriggers map[countersign.Scope]queueView
}

type triggerKey struct{ eventStore, id string }

// A compiledTrigger is the newest revision of a trigger that this process has seen.
type compiledTrigger struct {
	revision uint32
	schema   *jsonschema.Schema
}

const maxTriggers = 10_000

func (c *Cache) keepTrigger(key triggerKey, t compiledTrigger) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.triggers) >= maxTriggers {
		clear(c.triggers)
	}
	txn.Put(&c.triggers, key, t)
}

func (c *Cache) forgetTriggers(eventStore string, ids []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range ids {
		delete(c.triggers, triggerKey{eventStore, id})
	}
}

// compiled returns the triggers of some records from the cache. They may be outdated: the
// transaction that records them checks that.
func (q *Queues) compiled(ctx context.Context, eventStore string, ids []string) (map[string]compiledTrigger, error) {
	all := map[string]compiledTrigger{}
	missing := newestTrigger.Find()
	missing.Limit = 1
	q.cache.mu.Lock()
	for i, id := range ids {
		known, ok := q.cache.triggers[triggerKey{eventStore, id}]
		if ok {
			all[id] = known
		} else if !slices.Contains(ids[:i], id) && countersign.CheckIdentity("trigger", id) == nil {
			missing.Add(schema.TriggerRow{EventStore: eventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: id}}})
		}
	}
	q.cache.mu.Unlock()
	if missing.LookUps.Len() == 0 {
		return all, nil
	}
	if err := q.db.Read(ctx, &missing.Read); err != nil {
		return nil, err
	}
	var loader jsonschema.Loader
	for row := range missing.Each {
		schema, err := loader.Load(row.Schema)
		if err != nil {
			return nil, &store.UnusableError{Reason: "the schema of a trigger can't be read", Err: err}
		}
		all[row.ID] = compiledTrigger{row.Revision, schema}
		if q.settlement == nil { // what a transaction has read may be rolled back
			q.cache.keepTrigger(triggerKey{eventStore, row.ID}, all[row.ID])
		}
	}
	return all, nil
}
