package rules

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/internal/jsonvalue"
)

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
