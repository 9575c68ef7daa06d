package rules

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jsonschema"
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
