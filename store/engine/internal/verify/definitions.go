package verify

import (
	"context"
	"encoding/json"
	"fmt"
	"math"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	definitionsOf = table.NewQuery(schema.DefinitionTable, "event_store", "")
	revisionsOf   = table.With(definitionsOf, table.Show("event_store kind changed_revision"))
)

// maxEventStores is how many event stores' definitions are kept.
const maxEventStores = 32

// A catalog has the definitions of an event store. Damaged ones are left out: see [verifier.definitions].
type catalog struct {
	rules   *eventrules.Catalog // nil if there are no constraints
	schemas map[eventType]*jsonschema.Schema
	covered map[string]bool // the event types that constraints cover
}

type eventType struct {
	name       string
	generation uint32
}

func (v *verifier) catalogOf(ctx context.Context, eventStore string) (*catalog, error) {
	if c := v.catalogByStore[eventStore]; c != nil {
		return c, nil
	}
	c := &catalog{schemas: map[eventType]*jsonschema.Schema{}, covered: map[string]bool{}}
	if eventStore == "" {
		return c, nil
	}
	revisions := table.Find(schema.EventStoreByName, schema.EventStoreRow{Name: eventStore})
	all := table.Find(definitionsOf, schema.DefinitionRow{EventStore: eventStore})
	if err := v.db.Read(ctx, &revisions.Read, &all.Read); err != nil {
		return nil, err
	}
	var constraints eventlog.Definitions
	for row := range revisions.Each {
		constraints.Constraints = row.Constraints
	}
	var loader jsonschema.Loader
	for d := range all.Each {
		if d.Kind == eventlog.EventTypeDefinition {
			c.schemas[eventType{d.Name, d.Generation}], _ = loader.Load(d.Body)
			continue
		}
		var constraint eventlog.Constraint
		if json.Unmarshal(d.Body, &constraint) == nil {
			constraints.All = append(constraints.All, d.Definition)
		}
		for _, covered := range constraint.Covers {
			c.covered[covered.Type] = true
		}
	}
	if len(constraints.All) > 0 {
		c.rules, _ = eventrules.Compile(constraints)
	}
	if len(v.catalogByStore) >= maxEventStores {
		clear(v.catalogByStore)
	}
	v.catalogByStore[eventStore] = c
	return c, nil
}

// refuses reports whether the content of an event is known not to match its schema.
func (c *catalog) refuses(e *schema.EventRow) bool {
	s := c.schemas[eventType{e.Type, e.Generation}]
	if s == nil {
		return false
	}
	problems, err := s.Validate(e.Content)
	return err == nil && len(problems) > 0
}

// referToRevision checks that the event store knows of a definition. Otherwise appends would go on without it.
func (v *verifier) referToRevision(d schema.DefinitionRow) {
	d.Body = nil // the check keeps d
	refer(v, schema.EventStoreByName, schema.EventStoreRow{Name: d.EventStore}, func(found *schema.EventStoreRow) {
		if found == nil || d.Changed > found.Revision || d.Kind == eventlog.ConstraintDefinition && d.Changed > found.Constraints {
			v.wrong(0, "definition_revision", fmt.Sprintf("%s %q of event store %q", d.Kind, d.Name, d.EventStore), "it is of revision %d, which the event store has not reached", d.Changed)
		}
	})
}

// definitions verifies that event types, constraints and triggers can be used.
func (v *verifier) definitions(ctx context.Context) error {
	var eventStore string
	var all []eventlog.Definition // of that event store
	compile := func() {
		if _, err := eventrules.Compile(eventlog.Definitions{All: all}); err != nil {
			v.wrong(0, "definitions", fmt.Sprintf("event store %q", eventStore), "%v", err)
		}
	}
	if err := each(ctx, v, schema.DefinitionTable, func(d schema.DefinitionRow) {
		v.looked()
		if d.EventStore != eventStore {
			compile()
			eventStore = d.EventStore
			all = nil
		}
		all = append(all, d.Definition)
		v.referToRevision(d)
	}); err != nil {
		return err
	}
	compile()
	if err := v.eventStores(ctx); err != nil {
		return err
	}
	return table.Each(ctx, v.db, schema.TriggerTable, func(t schema.TriggerRow) {
		if _, err := new(jsonschema.Loader).Load(t.Schema); err != nil {
			v.wrong(0, "trigger_schema", fmt.Sprintf("trigger %q of event store %q", t.ID, t.EventStore), "%v", err)
		}
	})
}

// eventStores verifies that the latest registrations of each event store have left their definitions. No definition is ever deleted.
func (v *verifier) eventStores(ctx context.Context) error {
	for s := table.NewScan(schema.EventStoreTable, math.MinInt64); ; s.Take() {
		listed, err := s.Next(ctx, v.db)
		if listed == nil || err != nil {
			return err
		}
		revisions := table.Find(schema.EventStoreByName, *listed)
		all := table.Find(revisionsOf, schema.DefinitionRow{EventStore: listed.Name})
		if err := v.db.Read(ctx, &revisions.Read, &all.Read); err != nil {
			return err
		}
		var latest schema.EventStoreRow
		for d := range all.Each {
			latest.Revision = max(latest.Revision, d.Changed)
			if d.Kind == eventlog.ConstraintDefinition {
				latest.Constraints = max(latest.Constraints, d.Changed)
			}
		}
		for row := range revisions.Each {
			if row.Revision > latest.Revision || row.Constraints > latest.Constraints {
				v.wrong(0, "definition_missing", fmt.Sprintf("event store %q", row.Name), "the definitions of its latest registration are missing")
			}
		}
	}
}
