package engine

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
	"github.com/countersign/countersign/trigger"
	triggerrules "github.com/countersign/countersign/trigger/rules"
)

type triggerRow struct {
	EventStore string
	trigger.Definition
}

var (
	triggerTable = newTable("triggers", func(r *triggerRow) []tableColumn {
		return []tableColumn{
			keyColumn("event_store", &r.EventStore),
			keyColumn("trigger_id", &r.ID),
			keyColumn("revision", &r.Revision),
			optionalColumn("name", &r.Name),
			requiredColumn("schema", &r.Schema),
			requiredColumn("registered_at", &r.RegisteredAt),
		}
	})
	triggersIn     = triggerTable.query("event_store", "")
	triggerByID    = triggerTable.query("event_store trigger_id", "")
	newestTrigger  = triggerByID.descending()
	newestRevision = newestTrigger.show("event_store trigger_id revision")
)

// RegisterTriggers implements [trigger.Store].
func (q *Queues) RegisterTriggers(ctx context.Context, req trigger.RegisterTriggers) (trigger.Registered, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return trigger.Registered{}, err
	}
	var r trigger.Registered
	err := q.change(ctx, "register triggers", func(ctx context.Context, tx driver.Tx) error {
		r = trigger.Registered{Settlement: q.settlement}
		read := newestTrigger.find()
		read.Limit = 1
		for _, t := range req.Triggers {
			read.add(triggerRow{EventStore: req.EventStore, Definition: trigger.Definition{Trigger: t}})
		}
		if err := tx.Read(ctx, &read.Read); err != nil {
			return err
		}
		newest := map[string]trigger.Definition{}
		for row := range read.each {
			newest[row.ID] = row.Definition
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		put, revisions := triggerrules.DecideRegistration(newest, req, eventrules.Microseconds(now))
		r.Revisions, r.Changed = revisions, len(put) > 0
		inserted, changed := triggerTable.insert(), triggerTable.put()
		for _, d := range put {
			row := triggerRow{req.EventStore, d}
			if newest[d.ID].Revision == d.Revision {
				changed.add(row)
			} else { // if somebody else has inserted this revision, we must look at it
				inserted.add(row)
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
	all := triggersIn.find(triggerRow{EventStore: req.EventStore})
	if req.ID != "" {
		all = triggerByID.find(triggerRow{EventStore: req.EventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: req.ID}}})
	}
	if err := q.db.Read(ctx, &all.Read); err != nil {
		return nil, err
	}
	found := []trigger.Definition{}
	for row := range all.each {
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
	missing := newestTrigger.find()
	missing.Limit = 1
	q.cache.mu.Lock()
	for i, id := range ids {
		known, ok := q.cache.triggers[triggerKey{eventStore, id}]
		if ok {
			all[id] = known
		} else if !slices.Contains(ids[:i], id) && countersign.CheckIdentity("trigger", id) == nil {
			missing.add(triggerRow{EventStore: eventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: id}}})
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
	for row := range missing.each {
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

// A queueCache has the triggers that were read last, for all handles of a process on one database. The zero value is empty.
type queueCache struct {
	mu       sync.Mutex
	triggers map[triggerKey]compiledTrigger
	lanes    map[countersign.Scope]laneView
}

const maxTriggers = 10_000

func (s *queueCache) keepTrigger(key triggerKey, t compiledTrigger) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.triggers) >= maxTriggers {
		clear(s.triggers)
	}
	put(&s.triggers, key, t)
}

func (s *queueCache) forgetTriggers(eventStore string, ids []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range ids {
		delete(s.triggers, triggerKey{eventStore, id})
	}
}
