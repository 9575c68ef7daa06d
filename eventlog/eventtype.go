package eventlog

import (
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jsonschema"
)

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
