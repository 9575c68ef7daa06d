package jobs

import (
	"context"
	"maps"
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
	mu         sync.Mutex
	triggers   map[triggerKey]compiledTrigger
	seen       map[schema.QueueTriggerKey]bool // see hasSeen
	lastNumber uint64                          // see nextNumber
	scopes     scopeStates
}

type triggerKey struct{ eventStore, id string }

// A compiledTrigger is the newest revision of a trigger that this process has seen.
type compiledTrigger struct {
	revision uint32
	schema   *jsonschema.Schema

	// provisionalText is the schema's text if it was read in a user's transaction, and else "". Even one that commits may have
	// undone the revision with a savepoint, and its number can go to another schema. So each use must compare the text.
	provisionalText string
}

func (t compiledTrigger) isProvisional() bool { return t.provisionalText != "" }

func hasProvisional(triggers map[string]compiledTrigger) bool {
	for _, t := range triggers {
		if t.isProvisional() {
			return true
		}
	}
	return false
}

// matches reports whether t was compiled from the stored revision. Both are zero if the trigger is not registered.
func (t compiledTrigger) matches(stored trigger.Definition) bool {
	return t.revision == stored.Revision && (!t.isProvisional() || t.provisionalText == string(stored.Schema))
}

const maxTriggers = 10_000

func (c *Cache) findTrigger(key triggerKey) (compiledTrigger, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	t, ok := c.triggers[key]
	return t, ok
}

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

// Committed passes the triggers and queues that a user's transaction has read on to later ones. Otherwise a process that
// records only in transactions would look for them each time.
func Committed(q *Queues) {
	q.rows.Publish(&schema.QueueByScope.Query)
	q.uncommitted.mu.Lock()
	defer q.uncommitted.mu.Unlock()
	for key, t := range q.uncommitted.triggers {
		if _, known := q.cache.findTrigger(key); !known {
			q.cache.keepTrigger(key, t)
		}
	}
}

// cachedTrigger returns a trigger if this handle can use it without reading it first.
func (q *Queues) cachedTrigger(key triggerKey) (compiledTrigger, bool) {
	if q.uncommitted == nil {
		// One read replaces a provisional trigger, and then nobody has to compare its text any more.
		t, ok := q.cache.findTrigger(key)
		return t, ok && !t.isProvisional()
	}
	if t, ok := q.uncommitted.findTrigger(key); ok {
		return t, true
	}
	return q.cache.findTrigger(key)
}

// compiled returns the triggers of some records, from the cache if it can. They may be outdated: the
// transaction that records them checks that.
func (q *Queues) compiled(ctx context.Context, eventStore string, ids []string) (map[string]compiledTrigger, error) {
	all := map[string]compiledTrigger{}
	var missing []string
	for _, id := range ids {
		if t, ok := q.cachedTrigger(triggerKey{eventStore, id}); ok {
			all[id] = t
		} else {
			missing = append(missing, id)
		}
	}
	if hasProvisional(all) {
		// A read without look-ups sends nothing, but tells the driver that the transaction relies on its own view of the
		// triggers. Postgres could else record in a queue that is newer than the snapshot, where the user can't read the job.
		if err := q.db.Read(ctx, &newestTrigger.Find().Read); err != nil {
			return nil, err
		}
	}
	if len(missing) == 0 {
		return all, nil
	}
	loaded, err := q.loadTriggers(ctx, eventStore, missing)
	if err != nil {
		return nil, err
	}
	maps.Copy(all, loaded)
	return all, nil
}

// reloadTriggers is loadTriggers for those of which the caches may have an outdated revision.
func (q *Queues) reloadTriggers(ctx context.Context, eventStore string, ids []string) (map[string]compiledTrigger, error) {
	q.cache.forgetTriggers(eventStore, ids)
	if q.uncommitted != nil {
		q.uncommitted.forgetTriggers(eventStore, ids)
	}
	return q.loadTriggers(ctx, eventStore, ids)
}

// loadTriggers reads, compiles and caches the newest revisions of distinct triggers.
func (q *Queues) loadTriggers(ctx context.Context, eventStore string, ids []string) (map[string]compiledTrigger, error) {
	all := map[string]compiledTrigger{}
	read := newestTrigger.Find()
	read.Limit = 1
	for _, id := range ids {
		if countersign.CheckIdentity("trigger", id) == nil {
			read.Add(schema.TriggerRow{EventStore: eventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: id}}})
		}
	}
	if read.LookUps.Len() == 0 {
		return all, nil
	}
	if err := q.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	var loader jsonschema.Loader
	for row := range read.Each {
		schema, err := loader.Load(row.Schema)
		if err != nil {
			return nil, &store.UnusableError{Reason: "the schema of a trigger can't be read", Err: err}
		}
		t := compiledTrigger{revision: row.Revision, schema: schema}
		cache := q.cache
		if q.uncommitted != nil {
			t.provisionalText = string(row.Schema)
			cache = q.uncommitted
		}
		cache.keepTrigger(triggerKey{eventStore, row.ID}, t)
		all[row.ID] = t
	}
	return all, nil
}
