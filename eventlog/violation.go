package eventlog

import (
	"fmt"
	"strings"

	"github.com/countersign/countersign"
)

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
