package eventlog

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/valid"
)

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
