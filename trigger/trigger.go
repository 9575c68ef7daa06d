package trigger

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/jsonschema"
	"github.com/countersign/countersign/internal/valid"
)

// Limits of one registration.
const (
	MaxTriggers          = 1_000
	MaxNameBytes         = 1_000    // of a display name
	maxRegistrationBytes = 12 << 20 // of all schemas together
)

// A Trigger names a kind of work.
type Trigger struct {
	ID   string // stable, as in "send-invoice"
	Name string // for people; optional
	// Schema is a JSON schema for the payloads, of the draft that its $schema names: 4, 6, 7 (the
	// default), 2019-09 or 2020-12. References to other documents are refused; nothing is ever
	// fetched. The schema `true` accepts any JSON. Registration warns in [log/slog.Default] about
	// keywords and formats that are not checked. A byte order mark before the schema is dropped.
	Schema []byte
}

// A Definition is a registered revision of a trigger.
type Definition struct {
	Trigger
	Revision     uint32 // starts at 1
	RegisteredAt time.Time
}

// Store keeps triggers. Every backend implements it. All methods are safe for concurrent use.
type Store interface {
	// RegisterTriggers registers triggers, all of them or none. A changed schema becomes the next
	// revision. A changed name alone makes no revision. Processes can register the same triggers
	// at the same time.
	//
	// Errors besides those of [RegisterTriggers.Check]: [*UnknownOutcomeError]. Then repeat it.
	RegisterTriggers(ctx context.Context, req RegisterTriggers) (Registered, error)

	// ReadTriggers returns triggers, ordered by id and then by revision.
	ReadTriggers(ctx context.Context, req ReadTriggers) ([]Definition, error)
}

// RegisterTriggers is the request of [Store.RegisterTriggers].
type RegisterTriggers struct {
	EventStore string // empty is that of [countersign.DefaultScope]
	Triggers   []Trigger
	// KeepExisting registers only the triggers that are new. The others keep their schemas and names.
	KeepExisting bool
}

// Registered is the result of a registration.
type Registered struct {
	Revisions []uint32 // the newest revision of each trigger, in the order of the request
	Changed   bool     // false if everything was registered before
	// Settlement tells whether the transaction has committed. It is nil if the registration
	// is already durable.
	Settlement *countersign.Settlement
}

// Check returns the first error in the request: a [*countersign.MalformedError], a
// [*countersign.LimitError], a [*SchemaError] or a [*ComplianceError].
func (r RegisterTriggers) Check() error {
	if err := checkEventStore(r.EventStore); err != nil {
		return err
	}
	if n := len(r.Triggers); n == 0 {
		return &countersign.MalformedError{Field: "triggers", Reason: "are none"}
	} else if n > MaxTriggers {
		return &countersign.LimitError{Field: "triggers", Unit: "items", Limit: MaxTriggers, Actual: int64(n)}
	}
	known := map[string]bool{}
	total := 0
	for _, t := range r.Triggers {
		total += len(t.Schema)
	}
	compiler := jsonschema.NewCompiler(min(total, maxRegistrationBytes))
	size := 0
	for _, t := range r.Triggers {
		if err := countersign.CheckIdentity("trigger", t.ID); err != nil {
			return err
		}
		if known[t.ID] {
			return &countersign.MalformedError{Field: "triggers", Reason: fmt.Sprintf("name %.80q twice", t.ID)}
		}
		known[t.ID] = true
		if err := valid.IdentityWithin("trigger's name", cmp.Or(t.Name, "-"), MaxNameBytes); err != nil {
			return err
		}
		if size += len(t.Schema); size > maxRegistrationBytes {
			return &countersign.LimitError{Field: "schemas", Unit: "bytes", Limit: maxRegistrationBytes, Actual: int64(size)}
		}
		source, err := compiler.Compile(t.Schema)
		if err != nil {
			return &SchemaError{Trigger: t.ID, Err: err}
		}
		if pointer, found := findCompliance(source.Text(), source.Places()); found {
			return &ComplianceError{Trigger: t.ID, Pointer: pointer}
		}
	}
	return nil
}

// ReadTriggers is the request of [Store.ReadTriggers].
type ReadTriggers struct {
	EventStore string // empty is that of [countersign.DefaultScope]
	ID         string // of one trigger, with all its revisions; if it is empty, the newest revision of each
}

// Check returns the first error in the names.
func (r ReadTriggers) Check() error {
	if err := checkEventStore(r.EventStore); err != nil {
		return err
	}
	return countersign.CheckIdentity("trigger", cmp.Or(r.ID, "-"))
}

func checkEventStore(name string) error {
	return countersign.CheckIdentity("event store", cmp.Or(name, countersign.DefaultScope().EventStore))
}

// SchemaError says that a schema can't be used: it is not a valid JSON schema of a supported
// draft, it has a reference to another document, or its evaluation could take too long. It
// matches [countersign.ErrMalformed] and [countersign.ErrRefused].
type SchemaError struct {
	Trigger string
	Err     error // what is wrong, and where
}

func (e *SchemaError) Error() string {
	return fmt.Sprintf("trigger: the schema of %.80q: %v", e.Trigger, e.Err)
}

// Is reports whether target is the error's kind.
func (e *SchemaError) Is(target error) bool {
	return target == countersign.ErrMalformed || target == countersign.ErrRefused
}

// Unwrap returns the cause.
func (e *SchemaError) Unwrap() error { return errkind.Without(e.Err) }

// ComplianceError says that a schema has compliance metadata: the keyword "compliance". That keyword asks for
// encryption, but payloads are stored as plain text. Remove it. To erase a payload's personal data later, give its job
// a data subject. If the data must be encrypted, put only an id into the payload. The error matches
// [countersign.ErrRefused].
type ComplianceError struct {
	Trigger string
	Pointer string // JSON pointer of the keyword in the schema
}

func (e *ComplianceError) Error() string {
	return fmt.Sprintf("trigger: the schema of %.80q has compliance metadata at %.200q, and payloads are stored as plain text", e.Trigger, e.Pointer)
}

// Is reports whether target is the error's kind.
func (e *ComplianceError) Is(target error) bool { return target == countersign.ErrRefused }

// UnknownOutcomeError says that triggers may or may not have been registered. Repeat the
// registration. It matches [countersign.ErrUnknownOutcome].
type UnknownOutcomeError struct{ Err error }

func (e *UnknownOutcomeError) Error() string {
	return fmt.Sprintf("trigger: it is unknown whether the triggers were registered, register them again: %v", e.Err)
}

// Is reports whether target is the error's kind.
func (e *UnknownOutcomeError) Is(target error) bool { return target == countersign.ErrUnknownOutcome }

// Unwrap returns the cause.
func (e *UnknownOutcomeError) Unwrap() error { return errkind.Without(e.Err) }
