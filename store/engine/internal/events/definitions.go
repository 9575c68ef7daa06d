package events

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/registration"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	lockEventStore = table.With(schema.EventStoreByName, table.Locked)
	definitionsOf  = table.NewQuery(schema.DefinitionTable, "event_store", "")
)

// readDefinitions reads the definitions of an event store, whose row the query finds. They have
// never changed if there are none.
func readDefinitions(ctx context.Context, r driver.Reader, q *table.Query[schema.EventStoreRow], eventStore string) (d eventlog.Definitions, changed time.Time, err error) {
	row := table.Find(q, schema.EventStoreRow{Name: eventStore})
	all := table.Find(definitionsOf, schema.DefinitionRow{EventStore: eventStore})
	if err := r.Read(ctx, &row.Read, &all.Read); err != nil {
		return d, changed, err
	}
	for found := range row.Each {
		d.Revision = found.Revision
		d.Constraints = found.Constraints
		changed = found.ChangedAt
	}
	for found := range all.Each {
		d.All = append(d.All, found.Definition)
	}
	return d, changed, nil
}

// RegisterEventTypes implements [eventlog.Store].
func (e *Events) RegisterEventTypes(ctx context.Context, req eventlog.RegisterEventTypes) (eventlog.Registered, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Registered{}, err
	}
	schemas := make([][]byte, len(req.Types))
	for i, t := range req.Types {
		schemas[i] = t.Schema
	}
	sources, err := registration.Compile(schemas)
	if err != nil {
		return eventlog.Registered{}, err
	}
	req.Types = slices.Clone(req.Types)
	for i, source := range sources {
		req.Types[i].Schema = source.Text()
	}
	registered, err := e.register(ctx, eventlog.OpRegisterEventTypes, req.EventStore, func(before eventlog.Definitions) (eventrules.DefinitionPlan, error) {
		return eventrules.DecideEventTypes(before, req)
	})
	if err != nil {
		return eventlog.Registered{}, err
	}
	for i, t := range req.Types {
		registration.Warn(ctx, sources[i], "event_store", req.EventStore, "event_type", t.ID, "generation", max(t.Generation, 1))
	}
	return registered, nil
}

// RegisterConstraints implements [eventlog.Store].
func (e *Events) RegisterConstraints(ctx context.Context, req eventlog.RegisterConstraints) (eventlog.Registered, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Registered{}, err
	}
	return e.register(ctx, eventlog.OpRegisterConstraints, req.EventStore, func(before eventlog.Definitions) (eventrules.DefinitionPlan, error) {
		return eventrules.DecideConstraints(before, req)
	})
}

// register reads the definitions of an event store, asks the rule, and writes its plan.
func (e *Events) register(ctx context.Context, op, eventStore string, rule func(eventlog.Definitions) (eventrules.DefinitionPlan, error)) (eventlog.Registered, error) {
	var plan eventrules.DefinitionPlan
	err := e.change(ctx, op, eventlog.Sequence{}, func(ctx context.Context, tx driver.Tx) error {
		before, _, err := readDefinitions(ctx, tx, lockEventStore, eventStore)
		if err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		plan, err = rule(before)
		if err != nil || !plan.Writes {
			return err
		}
		definitions := table.Put(schema.DefinitionTable)
		for _, d := range plan.Put {
			definitions.Add(schema.DefinitionRow{EventStore: eventStore, Definition: d})
		}
		row := table.Insert[schema.EventStoreRow]
		if before.Revision > 0 {
			row = table.Put[schema.EventStoreRow]
		}
		return tx.Write(ctx, row(schema.EventStoreTable, schema.EventStoreRow{Name: eventStore, Revision: plan.Revision, Constraints: plan.Constraints, ChangedAt: now}).Write, definitions.Write)
	})
	if err != nil {
		return eventlog.Registered{}, err
	}
	return eventlog.Registered{Revision: plan.Revision, Changed: plan.Writes, Settlement: e.settlement}, nil
}

// ReadDefinitions implements [eventlog.Store].
func (e *Events) ReadDefinitions(ctx context.Context, eventStore string) (eventlog.Definitions, error) {
	if err := e.check(ctx, countersign.CheckIdentity("event store", eventStore)); err != nil {
		return eventlog.Definitions{}, err
	}
	d, _, err := readDefinitions(ctx, e.db, schema.EventStoreByName, eventStore)
	for i := range d.All {
		d.All[i].Body = jsonschema.Original(d.All[i].Body)
	}
	return d, err
}

// A Cache has the compiled definitions, for all handles of a process on one database. The zero value is empty.
type Cache struct {
	mu         sync.Mutex
	catalogues map[string]*catalog // by event store
}

// A catalog is compiled definitions, and when they were changed last.
type catalog struct {
	*eventrules.Catalog
	changed time.Time
}

const maxCatalogs = 1_000

// catalog returns the compiled definitions of an event store from the cache. They may
// be outdated: the transaction of an append checks that.
func (e *Events) catalog(ctx context.Context, eventStore string) (*catalog, error) {
	e.cache.mu.Lock()
	known := e.cache.catalogues[eventStore]
	e.cache.mu.Unlock()
	if known != nil {
		return known, nil
	}
	definitions, changed, err := readDefinitions(ctx, e.db, schema.EventStoreByName, eventStore)
	if err != nil {
		return nil, err
	}
	compiled, err := eventrules.Compile(definitions)
	if err != nil {
		return nil, &store.UnusableError{Reason: "the definitions can't be read", Err: err}
	}
	made := &catalog{compiled, changed}
	if e.settlement != nil {
		return made, nil // don't cache definitions that a transaction has read: they may be rolled back
	}
	e.cache.mu.Lock()
	defer e.cache.mu.Unlock()
	if len(e.cache.catalogues) >= maxCatalogs {
		clear(e.cache.catalogues)
	}
	txn.Put(&e.cache.catalogues, eventStore, made)
	return made, nil
}

func (e *Events) forgetCatalog(eventStore string) {
	e.cache.mu.Lock()
	defer e.cache.mu.Unlock()
	delete(e.cache.catalogues, eventStore)
}
