package rules

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/internal/jsonvalue"
)

// A DefinitionPlan is what a store writes for a registration: the new revisions,
// and the definitions to insert or replace. If Writes is false, it writes nothing.
type DefinitionPlan struct {
	Writes      bool
	Revision    uint64 // see eventlog.Definitions
	Constraints uint64
	Put         []eventlog.Definition
}

// DecideEventTypes decides a registration of event types that passed its Check. A
// schema that is already registered changes nothing, even if it differs in white
// space or the order of members. Any other schema for a registered generation is a
// [*eventlog.SchemaChangedError].
func DecideEventTypes(before eventlog.Definitions, req eventlog.RegisterEventTypes) (DefinitionPlan, error) {
	plan := DefinitionPlan{Revision: before.Revision, Constraints: before.Constraints}
	for _, t := range req.Types {
		t.Schema = jsonschema.WithoutMark(t.Schema)
		generation := max(t.Generation, 1)
		old, ok := findDefinition(before, eventlog.EventTypeDefinition, t.ID, generation)
		switch {
		case !ok:
			plan.Put = append(plan.Put, eventlog.Definition{
				Kind: eventlog.EventTypeDefinition, Name: t.ID, Generation: generation, Body: t.Schema, First: before.Revision + 1, Changed: before.Revision + 1,
			})
		case !jsonschema.Equal(old.Body, t.Schema):
			return DefinitionPlan{}, &eventlog.SchemaChangedError{Type: t.ID, Generation: generation}
		}
	}
	if plan.Writes = len(plan.Put) > 0; plan.Writes {
		plan.Revision++
	}
	return plan, nil
}

// DecideConstraints decides a registration of constraints that passed its Check. A
// removed constraint keeps its row, with an empty body. A constraint that does not fit the registered event types is a
// [*countersign.MalformedError], also if it is stored already.
func DecideConstraints(before eventlog.Definitions, req eventlog.RegisterConstraints) (DefinitionPlan, error) {
	plan := DefinitionPlan{Revision: before.Revision, Constraints: before.Constraints}
	put := func(name string, body []byte) {
		old, _ := findDefinition(before, eventlog.ConstraintDefinition, name, 0)
		if string(old.Body) != string(body) {
			changed := before.Revision + 1
			plan.Put = append(plan.Put, eventlog.Definition{Kind: eventlog.ConstraintDefinition, Name: name, Body: body, First: cmp.Or(old.First, changed), Changed: changed})
		}
	}
	types := newRegisteredTypes(before)
	for _, c := range req.Constraints {
		if err := types.check(c); err != nil {
			return DefinitionPlan{}, err
		}
		body, err := encodeConstraint(c)
		if err != nil {
			return DefinitionPlan{}, err
		}
		put(c.Name, body)
	}
	for _, name := range req.Remove {
		put(name, nil)
	}
	if plan.Writes = len(plan.Put) > 0; plan.Writes {
		plan.Revision++
		plan.Constraints = plan.Revision
	}
	return plan, nil
}

// encodeConstraint returns the same bytes for the same constraint, in whatever order
// it names event types.
func encodeConstraint(c eventlog.Constraint) ([]byte, error) {
	c.Covers = slices.Clone(c.Covers)
	slices.SortFunc(c.Covers, func(a, b eventlog.Covered) int { return strings.Compare(a.Type, b.Type) })
	c.RemovedBy = slices.Sorted(slices.Values(c.RemovedBy))
	return json.Marshal(c)
}

func findDefinition(d eventlog.Definitions, kind, name string, generation uint32) (eventlog.Definition, bool) {
	i := slices.IndexFunc(d.All, func(e eventlog.Definition) bool {
		return e.Kind == kind && e.Name == name && e.Generation == generation
	})
	if i < 0 {
		return eventlog.Definition{}, false
	}
	return d.All[i], true
}

// ApplyTo returns the definitions after the plan. It leaves its argument unchanged.
func (p DefinitionPlan) ApplyTo(d eventlog.Definitions) eventlog.Definitions {
	if !p.Writes {
		return d
	}
	after := eventlog.Definitions{Revision: p.Revision, Constraints: p.Constraints, All: slices.Clone(d.All)}
	for _, definition := range p.Put {
		after.All = slices.DeleteFunc(after.All, func(e eventlog.Definition) bool { return CompareDefinitions(e, definition) == 0 })
		after.All = append(after.All, definition)
	}
	slices.SortFunc(after.All, CompareDefinitions)
	return after
}

// CompareDefinitions orders definitions by their primary key: kind, name and
// generation, in byte order.
func CompareDefinitions(a, b eventlog.Definition) int {
	return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Generation, b.Generation))
}

// registeredTypes checks constraints against the event types of a store.
type registeredTypes struct {
	generations map[string][]eventlog.Definition
	schemas     map[schemaKey]*jsonschema.Schema // those that were needed so far; nil for a damaged one
	loader      jsonschema.Loader
}

func newRegisteredTypes(d eventlog.Definitions) *registeredTypes {
	types := &registeredTypes{generations: map[string][]eventlog.Definition{}, schemas: map[schemaKey]*jsonschema.Schema{}}
	for _, definition := range d.All {
		if definition.Kind == eventlog.EventTypeDefinition {
			types.generations[definition.Name] = append(types.generations[definition.Name], definition)
		}
	}
	return types
}

// check refuses a constraint that names an unknown event type, or a property that no generation of its type can have.
// Such a constraint would enforce less than its author thinks.
func (r *registeredTypes) check(c eventlog.Constraint) error {
	malformed := func(format string, args ...any) error {
		return &countersign.MalformedError{Field: fmt.Sprintf("constraint %.80q", c.Name), Reason: fmt.Sprintf(format, args...)}
	}
	const unknownType = "names the event type %.80q, which is not registered: check its spelling, and register the type first"
	for _, covered := range c.Covers {
		generations := r.generations[covered.Type]
		if len(generations) == 0 {
			return malformed(unknownType, covered.Type)
		}
		for _, property := range covered.Properties {
			path, _ := jsonvalue.PropertyPath(property) // the request has passed its Check
			if !slices.ContainsFunc(generations, func(t eventlog.Definition) bool { return r.canHave(t, path) }) {
				return malformed("names the property %.80q, which no schema of the event type %.80q allows", property, covered.Type)
			}
		}
	}
	for _, eventType := range c.RemovedBy {
		if len(r.generations[eventType]) == 0 {
			return malformed(unknownType, eventType)
		}
	}
	return nil
}

// canHave reports whether an event of one generation may have a value at a path.
func (r *registeredTypes) canHave(t eventlog.Definition, path []string) bool {
	key := schemaKey{t.Name, t.Generation}
	schema, isLoaded := r.schemas[key]
	if !isLoaded {
		schema, _ = r.loader.Load(t.Body) // an append reports a damaged schema
		r.schemas[key] = schema
	}
	return schema == nil || schema.CanHave(path)
}

// A Catalog holds the compiled definitions of an event store: its schemas and
// constraints. It is immutable and safe for concurrent use.
type Catalog struct {
	Revision    uint64 // of the definitions
	Constraints uint64 // the revision that changed the constraints last

	schemas     map[schemaKey]*jsonschema.Schema
	constraints []constraint
	byType      map[string][]int      // indexes into constraints, by event type
	registered  []eventlog.Definition // all constraints, also removed ones
}

type schemaKey struct {
	eventType  string
	generation uint32
}

// Compile compiles definitions that were registered. It returns an error only if
// the stored definitions are damaged.
func Compile(d eventlog.Definitions) (*Catalog, error) {
	c := &Catalog{Revision: d.Revision, Constraints: d.Constraints, schemas: map[schemaKey]*jsonschema.Schema{}, byType: map[string][]int{}}
	var loader jsonschema.Loader
	for _, definition := range d.All {
		if definition.Kind == eventlog.ConstraintDefinition {
			c.registered = append(c.registered, definition)
		}
		if len(definition.Body) == 0 {
			continue // removed
		}
		switch definition.Kind {
		case eventlog.EventTypeDefinition:
			schema, err := loader.Load(definition.Body)
			if err != nil {
				return nil, &eventlog.SchemaError{Type: definition.Name, Generation: definition.Generation, Err: err}
			}
			c.schemas[schemaKey{definition.Name, definition.Generation}] = schema
		case eventlog.ConstraintDefinition:
			if err := c.addConstraint(definition); err != nil {
				return nil, err
			}
		}
	}
	return c, nil
}

func (c *Catalog) addConstraint(d eventlog.Definition) error {
	var definition eventlog.Constraint
	err := json.Unmarshal(d.Body, &definition)
	if err == nil {
		err = definition.Check()
	}
	if err != nil {
		return fmt.Errorf("eventlog: the constraint %q can't be read: %w", d.Name, err)
	}
	i := len(c.constraints)
	c.constraints = append(c.constraints, compileConstraint(definition))
	c.constraints[i].changed = d.Changed
	for _, covered := range definition.Covers {
		c.byType[covered.Type] = append(c.byType[covered.Type], i)
	}
	for _, eventType := range definition.RemovedBy {
		c.byType[eventType] = append(c.byType[eventType], i)
	}
	return nil
}

// claimChanges returns what an event changes in the constraint index, for the constraints that were
// changed after a revision.
func (c *Catalog) claimChanges(e *eventlog.Event, after uint64) []claimChange {
	var changes []claimChange
	for _, i := range c.byType[e.Type] {
		if c.constraints[i].changed <= after {
			continue
		}
		if change, ok := c.constraints[i].claimChange(e); ok {
			changes = append(changes, change)
		}
	}
	return changes
}
