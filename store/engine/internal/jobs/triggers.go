package jobs

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/trigger"
	triggerrules "github.com/countersign/countersign/trigger/rules"
)

var (
	triggersIn     = schema.TriggerTable.Query("event_store", "")
	triggerByID    = schema.TriggerTable.Query("event_store trigger_id", "")
	newestTrigger  = triggerByID.Reversed()
	newestRevision = newestTrigger.Show("event_store trigger_id revision")
)

// RegisterTriggers implements [trigger.Store].
func (q *Queues) RegisterTriggers(ctx context.Context, req trigger.RegisterTriggers) (trigger.Registered, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return trigger.Registered{}, err
	}
	var r trigger.Registered
	err := q.change(ctx, "register triggers", func(ctx context.Context, tx driver.Tx) error {
		r = trigger.Registered{Settlement: q.settlement}
		read := newestTrigger.Find()
		read.Limit = 1
		for _, t := range req.Triggers {
			read.Add(schema.TriggerRow{EventStore: req.EventStore, Definition: trigger.Definition{Trigger: t}})
		}
		if err := tx.Read(ctx, &read.Read); err != nil {
			return err
		}
		newest := map[string]trigger.Definition{}
		for row := range read.Each {
			newest[row.ID] = row.Definition
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		put, revisions := triggerrules.DecideRegistration(newest, req, eventrules.Microseconds(now))
		r.Revisions, r.Changed = revisions, len(put) > 0
		inserted, changed := schema.TriggerTable.Insert(), schema.TriggerTable.Put()
		for _, d := range put {
			row := schema.TriggerRow{EventStore: req.EventStore, Definition: d}
			if newest[d.ID].Revision == d.Revision {
				changed.Add(row)
			} else { // if somebody else has inserted this revision, we must look at it
				inserted.Add(row)
			}
		}
		return tx.Write(ctx, inserted.Write, changed.Write)
	})
	if unknown, ok := errors.AsType[*occurrence.UnknownOutcomeError](err); ok {
		err = &trigger.UnknownOutcomeError{Err: unknown.Err}
	}
	if err != nil {
		return trigger.Registered{}, err
	}
	return r, nil
}

// ReadTriggers implements [trigger.Store].
func (q *Queues) ReadTriggers(ctx context.Context, req trigger.ReadTriggers) ([]trigger.Definition, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	all := triggersIn.Find(schema.TriggerRow{EventStore: req.EventStore})
	if req.ID != "" {
		all = triggerByID.Find(schema.TriggerRow{EventStore: req.EventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: req.ID}}})
	}
	if err := q.db.Read(ctx, &all.Read); err != nil {
		return nil, err
	}
	found := []trigger.Definition{}
	for row := range all.Each {
		if n := len(found); req.ID == "" && n > 0 && found[n-1].ID == row.ID {
			found[n-1] = row.Definition // a newer revision
		} else {
			found = append(found, row.Definition)
		}
	}
	return found, nil
}

type triggerKey struct{ eventStore, id string }

// A compiledTrigger is the newest revision of a trigger that this process has seen.
type compiledTrigger struct {
	revision uint32
	schema   *jsonschema.Schema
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

// A Cache has the triggers that were read last, for all handles of a process on one database. The zero value is empty.
type Cache struct {
	mu       sync.Mutex
	triggers map[triggerKey]compiledTrigger
	lanes    map[countersign.Scope]laneView
}

const maxTriggers = 10_000

func (s *Cache) keepTrigger(key triggerKey, t compiledTrigger) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.triggers) >= maxTriggers {
		clear(s.triggers)
	}
	txn.Put(&s.triggers, key, t)
}

func (s *Cache) forgetTriggers(eventStore string, ids []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range ids {
		delete(s.triggers, triggerKey{eventStore, id})
	}
}
