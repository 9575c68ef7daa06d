package rules

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jsonschema"
)

// A Prepared is an append whose events were validated against their schemas. It
// shares memory with the request until it is cloned.
type Prepared struct {
	Append eventlog.AppendEvents

	revision   uint64 // of the catalog
	events     []preparedEvent
	violations []eventlog.Violation // of schemas
}

type preparedEvent struct {
	changes []claimChange // none if the event violates its schema
}

// Prepare validates the events of a request that passed its Check. Violations are
// kept for [DecideAppend]. The only error is a [*countersign.MalformedError], for
// content that can't be validated in bounded time or memory.
func (c *Catalog) Prepare(a eventlog.AppendEvents) (*Prepared, error) {
	a.Sequence = a.Sequence.Named()
	p := &Prepared{Append: a, revision: c.Revision, events: make([]preparedEvent, len(a.Events))}
	var batch jsonschema.Batch
	for i := range a.Events {
		e := &a.Events[i]
		violations, err := c.validate(e, &batch)
		if err != nil {
			return nil, fmt.Errorf("event %d: %w", i, err)
		}
		if len(violations) == 0 {
			p.events[i].changes = c.claimChanges(e, 0)
			continue
		}
		for _, v := range violations {
			v.Event = i
			p.violations = append(p.violations, v)
		}
	}
	return p, nil
}

// validate validates an event against the schema of its type.
func (c *Catalog) validate(e *eventlog.Event, batch *jsonschema.Batch) ([]eventlog.Violation, error) {
	generation := max(e.Generation, 1)
	schema, ok := c.schemas[schemaKey{e.Type, generation}]
	if !ok {
		return []eventlog.Violation{{
			Kind: eventlog.UnknownEventType, EventType: e.Type, Generation: generation,
			Message: "it is not registered in this generation in the event store",
		}}, nil
	}
	problems, err := batch.Bind(schema).Validate(e.Content)
	if err != nil {
		return nil, &countersign.MalformedError{Field: "content", Reason: "can't be judged by its schema: " + err.Error()}
	}
	violations := make([]eventlog.Violation, len(problems))
	for i, p := range problems {
		violations[i] = eventlog.Violation{
			Kind: eventlog.SchemaViolation, EventType: e.Type, Generation: generation,
			Pointer: p.Pointer, Keyword: p.Keyword, Message: p.Message,
		}
	}
	return violations, nil
}

// Clone returns a copy that shares no memory with the request.
func (p *Prepared) Clone() *Prepared {
	c := *p
	c.Append = p.Append.Clone()
	c.violations = slices.Clone(p.violations)
	return &c
}
