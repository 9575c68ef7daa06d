package eventlog

import (
	"fmt"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/valid"
)

// AppendEvents is the request of [Store.AppendEvents]. All events of the batch are
// appended, with consecutive numbers, or none. A batch without events writes nothing,
// but its scopes are checked.
//
// An append has no identity. After an [*UnknownOutcomeError], don't just repeat it: the
// events may already be there. If you need safe retries, append with a receipt (package
// receipt).
type AppendEvents struct {
	Sequence Sequence
	Events   []Event
	Scopes   []Scope
}

// Check returns the first error in the request's form and size: a
// [*countersign.MalformedError] or a [*countersign.LimitError]. It names the event by
// its index.
func (a AppendEvents) Check() error {
	if err := a.Sequence.Check(); err != nil {
		return err
	}
	if n := len(a.Events); n > MaxEvents {
		return &countersign.LimitError{Field: "events", Unit: "items", Limit: MaxEvents, Actual: int64(n)}
	}
	if n := len(a.Scopes); n > MaxScopes {
		return &countersign.LimitError{Field: "scopes", Unit: "items", Limit: MaxScopes, Actual: int64(n)}
	}
	if n := a.Size(); n > MaxBatchBytes {
		return &countersign.LimitError{Field: "batch", Unit: "bytes", Limit: MaxBatchBytes, Actual: int64(n)}
	}
	for i, s := range a.Scopes {
		if err := s.Check(); err != nil {
			return fmt.Errorf("scope %d: %w", i, err)
		}
	}
	for i := range a.Events {
		if err := a.Events[i].Check(); err != nil {
			return fmt.Errorf("event %d: %w", i, err)
		}
	}
	return nil
}

// Size returns the number of bytes that count against [MaxBatchBytes].
func (a AppendEvents) Size() int {
	n := 0
	for i := range a.Events {
		n += a.Events[i].Size()
	}
	return n
}

// Clone returns a copy that shares no memory with a.
func (a AppendEvents) Clone() AppendEvents {
	events := make([]Event, len(a.Events))
	for i, e := range a.Events {
		events[i] = e.Clone()
	}
	a.Events = events
	scopes := make([]Scope, len(a.Scopes))
	for i, s := range a.Scopes {
		s.EventTypes = append([]string(nil), s.EventTypes...)
		scopes[i] = s
	}
	a.Scopes = scopes
	return a
}

// Appended is the result of an append.
type Appended struct {
	Sequence    string
	Count       int    // the number of events; if it is 0, First and Last mean nothing
	First, Last uint64 // the numbers of the first and the last event
	// Settlement tells whether the transaction has committed. It is nil if the append
	// is already durable.
	Settlement *countersign.Settlement
}

// AckSafe reports whether the append is known to be durable. Inside a transaction it
// returns false until that has committed. For the zero Appended it returns false.
func (a Appended) AckSafe() bool { return a.Sequence != "" && a.Settlement.Settled() }

// A Scope is a concurrency scope. The append is refused if a matching event was
// appended since the caller read the log.
//
// An event must match all fields that are set. Empty fields match every event, so a
// scope with only Expected covers the whole sequence. Tags are not compared.
type Scope struct {
	Label string // optional: returned in the violation

	Source     string
	SourceType string
	StreamType string
	StreamID   string
	EventTypes []string // any of them, of any generation; at most 100

	// Expected is the highest matching number that the caller has seen. The scope is
	// violated if there is a matching event with a higher number.
	Expected Expected
}

// Expected is the highest number that the caller has seen ([Seen]), or says that there
// was no event ([NoneYet]). A scope with the zero Expected is malformed, so that you
// can't forget to set it.
type Expected struct {
	number uint64
	kind   uint8
	next   uint64 // the sequence was at least as long; 0 if that is not known
}

const (
	unset = iota
	seen
	noneYet
)

// Seen expects that no matching event has a higher number. That is also true of a number above
// the end of the sequence, which you can still have after the restore of a backup. To find that
// out, use [Tail.Expected].
func Seen(number uint64) Expected { return Expected{number: number, kind: seen} }

// NoneYet expects that there is no matching event.
func NoneYet() Expected { return Expected{kind: noneYet} }

// Number returns the number of [Seen]. For [NoneYet] it returns false.
func (e Expected) Number() (uint64, bool) { return e.number, e.kind == seen }

// From returns the lowest number that violates the expectation.
func (e Expected) From() uint64 {
	if e.kind == seen {
		return e.number + 1
	}
	return 0
}

// Length returns how many events the sequence had when [Tail.Expected] was called, or 0.
func (e Expected) Length() uint64 { return e.next }

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the
// scope is malformed.
func (s Scope) Check() error {
	if err := valid.Text("scope label", s.Label, countersign.MaxIdentityBytes); err != nil {
		return err
	}
	for _, part := range []struct{ field, id string }{
		{"scope event source", s.Source}, {"scope source type", s.SourceType},
		{"scope stream type", s.StreamType}, {"scope stream id", s.StreamID},
	} {
		if part.id == "" {
			continue
		}
		if err := countersign.CheckIdentity(part.field, part.id); err != nil {
			return err
		}
	}
	if err := checkEventTypes("scope event types", s.EventTypes); err != nil {
		return err
	}
	if s.Expected.kind == unset {
		return &countersign.MalformedError{Field: "scope", Reason: "does not say what the caller has seen: set Expected to Seen or NoneYet"}
	}
	return valid.Integer("scope expected number", s.Expected.number)
}

func checkEventTypes(field string, ids []string) error {
	const most = 100
	if n := len(ids); n > most {
		return &countersign.LimitError{Field: field, Unit: "items", Limit: most, Actual: int64(n)}
	}
	for _, id := range ids {
		if err := countersign.CheckIdentity(field, id); err != nil {
			return err
		}
	}
	return nil
}

// Filter returns the filter that selects the events of the scope.
func (s Scope) Filter() Filter {
	return Filter{Source: s.Source, SourceType: s.SourceType, StreamType: s.StreamType, StreamID: s.StreamID, EventTypes: s.EventTypes}
}

// A ScopeViolation says that a matching event was appended after the caller read the
// log, or that the log was restored from a backup.
type ScopeViolation struct {
	Scope    Scope
	Expected Expected
	Actual   uint64 // the highest matching number, if there is a higher one than expected

	// Shorter says that the sequence has fewer events than when the caller read it.
	Shorter bool
}

// A ViolationKind says which rule an event breaks.
type ViolationKind string

const (
	UnknownEventType         ViolationKind = "unknown_event_type"
	SchemaViolation          ViolationKind = "schema"
	UniqueValueViolation     ViolationKind = "unique_value"
	UniqueEventTypeViolation ViolationKind = "unique_event_type"
)

// A Violation says why an event was refused. It contains no part of the event's
// content.
type Violation struct {
	Event      int // the event's index in the batch
	Kind       ViolationKind
	EventType  string
	Generation uint32

	// Set for a SchemaViolation.
	Pointer string // JSON pointer into the content
	Keyword string // the schema's keyword, for example "required"

	// Set for the violation of a constraint.
	Constraint string // the constraint's name
	Holder     uint64 // the number of the event that it conflicts with
	InBatch    bool   // it conflicts with an earlier event of the same batch; Holder is 0

	Message string
}

// ViolationsError says that events of a batch violate their schema or constraints. It
// has the violations of all events, ordered by event. Of those of schemas it lists up to
// 1,000 for an event and 10,000 for the batch, or fewer if their pointers are very long, but
// always the first one of each event. Nothing was written. It matches
// [countersign.ErrRefused].
type ViolationsError struct{ Violations []Violation }

func (e *ViolationsError) Error() string {
	const most = 5
	var b strings.Builder
	b.WriteString("eventlog: refused")
	for i, v := range e.Violations {
		if i == most {
			fmt.Fprintf(&b, "; and %d more", len(e.Violations)-most)
			break
		}
		fmt.Fprintf(&b, "; event %d of type %.80q, generation %d: %s", v.Event, v.EventType, v.Generation, v.Message)
		switch {
		case v.Constraint != "" && v.InBatch:
			fmt.Fprintf(&b, ", by an earlier event of the batch (constraint %.80q)", v.Constraint)
		case v.Constraint != "":
			fmt.Fprintf(&b, ", by event %d of the sequence (constraint %.80q)", v.Holder, v.Constraint)
		case v.Pointer != "":
			fmt.Fprintf(&b, " (at %.80q)", v.Pointer)
		}
	}
	return b.String()
}

// Is reports whether target is the error's kind.
func (e *ViolationsError) Is(target error) bool { return target == countersign.ErrRefused }
