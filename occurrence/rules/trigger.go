package rules

import (
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/trigger"
)

// A Trigger is one revision of a trigger with its compiled schema. The zero value stands for a trigger that is not registered.
// It is safe for concurrent use, and a revision never changes, so an adapter can keep it.
type Trigger struct {
	revision uint32
	schema   *jsonschema.Schema
}

// CompileTrigger compiles a revision that was registered. For the zero definition, it returns the zero Trigger. It returns an error
// only if the stored schema is damaged.
func CompileTrigger(d trigger.Definition) (Trigger, error) {
	if d.Revision == 0 {
		return Trigger{}, nil
	}
	schema, err := jsonschema.Compile(d.Schema)
	if err != nil {
		return Trigger{}, fmt.Errorf("the stored schema of trigger %.80q is damaged: %w", d.ID, err)
	}
	return Trigger{revision: d.Revision, schema: schema}, nil
}

// Prepare checks the form of a record, and its payload against the schema. Pass the result to [DecideRecord].
func (t Trigger) Prepare(scope countersign.Scope, r occurrence.Record) Prepared {
	return Prepare(scope, r, t.schema, t.revision, false)
}

// PrepareTick is [Trigger.Prepare] for the tick of a schedule.
func (t Trigger) PrepareTick(scope countersign.Scope, r occurrence.Record) Prepared {
	return Prepare(scope, r, t.schema, t.revision, true)
}
