package eventlog

import (
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/valid"
)

// Kinds of [Definition].
const (
	EventTypeDefinition  = "event_type"
	ConstraintDefinition = "constraint"
)

// A Definition is a registered generation of an event type, or a registered constraint.
// Its key is kind, name and generation.
type Definition struct {
	Kind       string
	Name       string
	Generation uint32 // of an event type; 0 for a constraint
	Body       []byte // the schema, or the constraint as JSON; empty for a removed constraint

	First   uint64 // the revision that has registered the name first
	Changed uint64 // the revision that has changed it last
}

// Definitions has everything that is registered in an event store. The zero value means
// that nothing is registered.
type Definitions struct {
	Revision    uint64 // increases by one with each registration that changes something
	Constraints uint64 // the revision of the last change of a constraint
	All         []Definition
}

// maxRegistrationBytes is the maximum size of all schemas in one registration.
const maxRegistrationBytes = 12 << 20

// An EventType is a kind of event with the schema of its content. The schema of a
// registered generation can't change, because stored events were validated with it.
// Register a changed schema as the next generation.
type EventType struct {
	ID         string
	Generation uint32 // starts at 1; 0 means 1
	// Schema is a JSON schema of the draft that its $schema names: 4, 6, 7 (the default), 2019-09
	// or 2020-12. References to other documents are refused; nothing is ever fetched. The schema
	// `true` accepts any JSON. Registration warns in [log/slog.Default] about keywords and
	// formats that are not checked. A byte order mark before the schema is dropped.
	Schema []byte
}

// RegisterEventTypes is the request of [Store.RegisterEventTypes].
type RegisterEventTypes struct {
	EventStore string
	Types      []EventType
}

// Check returns the first error in the request: a [*countersign.MalformedError], a
// [*countersign.LimitError] or a [*SchemaError]. It needs no stored data.
func (r RegisterEventTypes) Check() error {
	if err := countersign.CheckIdentity("event store", r.EventStore); err != nil {
		return err
	}
	if n := len(r.Types); n == 0 {
		return &countersign.MalformedError{Field: "event types", Reason: "are none"}
	} else if n > MaxDefinitions {
		return &countersign.LimitError{Field: "event types", Unit: "items", Limit: MaxDefinitions, Actual: int64(n)}
	}
	type key struct {
		id         string
		generation uint32
	}
	known := map[key]bool{}
	total := 0
	for _, t := range r.Types {
		total += len(t.Schema)
	}
	compiler := jsonschema.NewCompiler(min(total, maxRegistrationBytes))
	size := 0
	for _, t := range r.Types {
		t.Generation = max(t.Generation, 1)
		if err := countersign.CheckIdentity("event type", t.ID); err != nil {
			return err
		}
		if t.Generation > MaxGeneration {
			return &countersign.MalformedError{Field: "generation", Reason: "is above 2^31-1"}
		}
		if known[key{t.ID, t.Generation}] {
			return &countersign.MalformedError{Field: "event types", Reason: fmt.Sprintf("name %q, generation %d, twice", t.ID, t.Generation)}
		}
		known[key{t.ID, t.Generation}] = true
		if size += len(t.Schema); size > maxRegistrationBytes {
			return &countersign.LimitError{Field: "schemas", Unit: "bytes", Limit: maxRegistrationBytes, Actual: int64(size)}
		}
		if _, err := compiler.Compile(t.Schema); err != nil {
			return &SchemaError{Type: t.ID, Generation: t.Generation, Err: err}
		}
	}
	return nil
}

// Registered is the result of a registration.
type Registered struct {
	Revision uint64 // of the event store's definitions
	Changed  bool   // false if everything was registered before
	// Settlement tells whether the transaction has committed. It is nil if the
	// registration is already durable.
	Settlement *countersign.Settlement
}

// A ConstraintKind says what must be unique.
type ConstraintKind string

const (
	// UniqueValue allows only one event source to hold a value at a time. A source
	// holds the value of its last covered event that has one. The same source may
	// repeat its value. It gives the value up when a later event has another one.
	UniqueValue ConstraintKind = "unique_value"
	// UniqueEventType allows only one covered event for each event source.
	UniqueEventType ConstraintKind = "unique_event_type"
)

// A Constraint is a uniqueness rule for events. It applies to each sequence of the
// event store separately. It is checked in the transaction of the append.
type Constraint struct {
	Name string         `json:"name"`
	Kind ConstraintKind `json:"kind"`

	// Covers lists the event types that the rule applies to, at most 100.
	Covers []Covered `json:"covers"`

	// RemovedBy lists event types that release what their source holds. The next event
	// can take it, even in the same batch.
	RemovedBy []string `json:"removed_by,omitempty"`

	// IgnoreCase ignores the case of strings in a unique value (Unicode case folding).
	IgnoreCase bool `json:"ignore_case,omitempty"`

	// Within limits uniqueness to events with the same source type, stream type or
	// stream id. The zero value means uniqueness in the whole sequence.
	Within Within `json:"within"`
}

// Covered is an event type that a constraint applies to.
type Covered struct {
	Type string `json:"type"`
	// Properties of the content that together are the unique value, in this order. Each
	// is the name of a member, or a JSON pointer if it begins with a slash.
	//
	// UniqueValue needs 1 to 20 properties, and UniqueEventType must have none. Missing
	// and null properties are left out. An event that has none of them is not checked
	// and doesn't change which value its source holds.
	Properties []string `json:"properties,omitempty"`
}

// Within selects the fields of an event that a constraint is limited to. With StreamID,
// for example, a value must be unique in each stream.
type Within struct {
	SourceType bool `json:"source_type,omitempty"`
	StreamType bool `json:"stream_type,omitempty"`
	StreamID   bool `json:"stream_id,omitempty"`
}

const (
	maxCovered    = 100
	maxProperties = 20
)

// Check returns the first error in the constraint: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (c Constraint) Check() error {
	if err := countersign.CheckIdentity("constraint", c.Name); err != nil {
		return err
	}
	if c.Kind != UniqueValue && c.Kind != UniqueEventType {
		return c.malformed(fmt.Sprintf("is of the unknown kind %.40q", string(c.Kind)))
	}
	if len(c.Covers) == 0 {
		return c.malformed("covers no event type")
	}
	if n := max(len(c.Covers), len(c.RemovedBy)); n > maxCovered {
		return &countersign.LimitError{Field: "event types of a constraint", Unit: "items", Limit: maxCovered, Actual: int64(n)}
	}
	known := map[string]bool{}
	for _, e := range c.Covers {
		if err := c.checkCovered(e); err != nil {
			return err
		}
		if known[e.Type] {
			return c.malformed(fmt.Sprintf("names the event type %q twice", e.Type))
		}
		known[e.Type] = true
	}
	for _, id := range c.RemovedBy {
		if err := countersign.CheckIdentity("event type", id); err != nil {
			return err
		}
		if known[id] {
			return c.malformed(fmt.Sprintf("names the event type %q twice", id))
		}
		known[id] = true
	}
	if c.IgnoreCase && c.Kind == UniqueEventType {
		return c.malformed("has no value whose case could be ignored")
	}
	return nil
}

func (c Constraint) checkCovered(e Covered) error {
	if err := countersign.CheckIdentity("event type", e.Type); err != nil {
		return err
	}
	switch n := len(e.Properties); {
	case c.Kind == UniqueValue && n == 0:
		return c.malformed(fmt.Sprintf("names no property of the event type %q", e.Type))
	case c.Kind == UniqueEventType && n > 0:
		return c.malformed("is about event types, and names properties")
	case n > maxProperties:
		return &countersign.LimitError{Field: "properties of a constraint", Unit: "items", Limit: maxProperties, Actual: int64(n)}
	}
	for _, p := range e.Properties {
		if err := valid.Text("property", p, countersign.MaxIdentityBytes); err != nil {
			return err
		}
		if _, err := jsonvalue.PropertyPath(p); err != nil {
			return c.malformed(fmt.Sprintf("names the property %.80q, which is no JSON pointer", p))
		}
	}
	return nil
}

func (c Constraint) malformed(reason string) error {
	return &countersign.MalformedError{Field: fmt.Sprintf("constraint %.80q", c.Name), Reason: reason}
}

// RegisterConstraints is the request of [Store.RegisterConstraints]. A constraint
// replaces the registered one with the same name. Other constraints don't change.
//
// A change also applies to stored events. Before the next append to a sequence, its
// constraint index is completed from the stored events of the types that the changed
// constraints name, one page at a time. Appends to the sequence wait for that. To do it
// before, call [Indexer.BuildIndex]. If stored events violate a new constraint, the first
// holder of a value keeps it.
type RegisterConstraints struct {
	EventStore  string
	Constraints []Constraint
	Remove      []string // names; unknown ones are ignored
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r RegisterConstraints) Check() error {
	if err := countersign.CheckIdentity("event store", r.EventStore); err != nil {
		return err
	}
	if n := len(r.Constraints) + len(r.Remove); n == 0 {
		return &countersign.MalformedError{Field: "constraints", Reason: "are none"}
	} else if n > MaxDefinitions {
		return &countersign.LimitError{Field: "constraints", Unit: "items", Limit: MaxDefinitions, Actual: int64(n)}
	}
	known := map[string]bool{}
	for _, c := range r.Constraints {
		if err := c.Check(); err != nil {
			return err
		}
		if known[c.Name] {
			return c.malformed("is named twice")
		}
		known[c.Name] = true
	}
	for _, name := range r.Remove {
		if err := countersign.CheckIdentity("constraint", name); err != nil {
			return err
		}
		if known[name] {
			return Constraint{Name: name}.malformed("is named twice")
		}
		known[name] = true
	}
	return nil
}
