package jobs

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/claims"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schedules"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/trigger"
)

// A Cache has the triggers that were read last, for all handles of a process on one database. The zero value is empty.
type Cache struct {
	mu            sync.Mutex
	triggers      map[jobqueue.TriggerKey]jobqueue.CompiledTrigger
	preconditions map[schema.QueueTriggerKey]*preconditions // see assume
	lastNumbers   map[int64]uint64                          // by queue: see nextNumber

	// These are the ids that a user's transaction has recorded: see isFirstUse. Most have one, and need no map.
	firstID  string
	otherIDs map[string]bool

	flowEnds  flows.Ends
	observers atomic.Int32 // the calls of ObserveOccurrences that are under way

	views     jobqueue.Views
	claims    claims.Cache
	schedules schedules.Cache
}

func hasProvisional(triggers map[string]jobqueue.CompiledTrigger) bool {
	for _, t := range triggers {
		if t.IsProvisional() {
			return true
		}
	}
	return false
}

const maxTriggers = 10_000

func (c *Cache) findTrigger(key jobqueue.TriggerKey) (jobqueue.CompiledTrigger, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	t, ok := c.triggers[key]
	return t, ok
}

func (c *Cache) keepTrigger(key jobqueue.TriggerKey, t jobqueue.CompiledTrigger) {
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
		delete(c.triggers, jobqueue.TriggerKey{EventStore: eventStore, ID: id})
	}
}

// Committed passes the triggers and queues that a user's transaction has read on to later ones. Otherwise a process that
// records only in transactions would look for them each time. It also hands over the jobs that the transaction has
// leased.
func Committed(q *Queues) {
	q.leases.commit()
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
func (q *Queues) cachedTrigger(key jobqueue.TriggerKey) (jobqueue.CompiledTrigger, bool) {
	if q.uncommitted == nil {
		// One read replaces a provisional trigger, and then nobody has to compare its text any more.
		t, ok := q.cache.findTrigger(key)
		return t, ok && !t.IsProvisional()
	}
	if t, ok := q.uncommitted.findTrigger(key); ok {
		return t, true
	}
	return q.cache.findTrigger(key)
}

// compiled returns the triggers of some records, from the cache if it can. They may be outdated: the
// transaction that records them checks that.
func (q *Queues) compiled(ctx context.Context, eventStore string, ids []string) (map[string]jobqueue.CompiledTrigger, error) {
	all := map[string]jobqueue.CompiledTrigger{}
	var missing []string
	for _, id := range ids {
		if t, ok := q.cachedTrigger(jobqueue.TriggerKey{EventStore: eventStore, ID: id}); ok {
			all[id] = t
		} else {
			missing = append(missing, id)
		}
	}
	if hasProvisional(all) {
		// A read without look-ups sends nothing, but tells the driver that the transaction relies on its own view of the
		// triggers. Postgres could else record in a queue that is newer than the snapshot, where the user can't read the job.
		if err := q.db.Read(ctx, &table.Find(jobqueue.NewestTrigger).Read); err != nil {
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
func (q *Queues) reloadTriggers(ctx context.Context, eventStore string, ids []string) (map[string]jobqueue.CompiledTrigger, error) {
	q.cache.forgetTriggers(eventStore, ids)
	if q.uncommitted != nil {
		q.uncommitted.forgetTriggers(eventStore, ids)
	}
	return q.loadTriggers(ctx, eventStore, ids)
}

// loadTriggers reads, compiles and caches the newest revisions of distinct triggers.
func (q *Queues) loadTriggers(ctx context.Context, eventStore string, ids []string) (map[string]jobqueue.CompiledTrigger, error) {
	all := map[string]jobqueue.CompiledTrigger{}
	read := table.Find(jobqueue.NewestTrigger)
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
		t := jobqueue.CompiledTrigger{Revision: row.Revision, Schema: schema}
		cache := q.cache
		if q.uncommitted != nil {
			t.ProvisionalText = string(row.Schema)
			cache = q.uncommitted
		}
		cache.keepTrigger(jobqueue.TriggerKey{EventStore: eventStore, ID: row.ID}, t)
		all[row.ID] = t
	}
	return all, nil
}
