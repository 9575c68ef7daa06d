package rules

import (
	"encoding/json"
	"fmt"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jsonschema"
)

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
