package eventlog

import (
	"bytes"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/valid"
)

// Limits, the same on every backend.
const (
	MaxEvents     = 1_000    // of one append
	MaxBatchBytes = 12 << 20 // of one append
	MaxEventBytes = 4 << 20  // of one event: its content, names, ids and tags together
	MaxTags       = 100      // of one event
	MaxScopes     = 100      // of one append
	MaxGeneration = 1<<31 - 1

	MaxDefinitions = 1_000 // of one registration
)

// An Event is what you append to a sequence.
type Event struct {
	Type       string // the id of a registered event type
	Generation uint32 // of the type; 0 is 1

	// Source identifies what the event is about, for example "order-42", not who sent
	// it. Observers see the events of one source in order. A unique value is held by a
	// source.
	Source string

	SourceType string // optional, as in "order"
	StreamType string // optional
	StreamID   string // optional
	Subject    string // optional: the person whose personal data is in the content. With a [countersign.KeyStore], the content is encrypted

	Tags []Tag // at most MaxTags; duplicates are removed

	// Content is one JSON value. It must match the schema of the type and generation,
	// and may be nested up to 512 levels. It is stored and returned byte for byte.
	Content []byte

	// Occurred is when the event happened. It is stored in UTC and truncated to
	// microseconds. The default is the store's time of the append. The year must be
	// from 1 to 9999.
	Occurred time.Time

	CorrelationID string // optional
	CausationID   string // optional
	CausedBy      string // optional: the person or system that caused it
}

// Recorded is a stored event with its number in the sequence. The caller owns the
// content that a store returns.
type Recorded struct {
	Number uint64
	Event
	Erased bool // the key of the Subject was destroyed, and the content is null
}

// Clone returns a copy that shares no memory with e.
func (e Event) Clone() Event {
	e.Tags = slices.Clone(e.Tags)
	e.Content = bytes.Clone(e.Content)
	return e
}

// Clone returns a copy that shares no memory with r.
func (r Recorded) Clone() Recorded {
	r.Event = r.Event.Clone()
	return r
}

// Size returns the number of bytes that count against [MaxEventBytes].
func (e Event) Size() int {
	n := len(e.Type) + len(e.Source) + len(e.SourceType) + len(e.StreamType) + len(e.StreamID) + len(e.Subject) +
		len(e.Content) + len(e.CorrelationID) + len(e.CausationID) + len(e.CausedBy)
	for _, t := range e.Tags {
		n += len(t.Name) + len(t.Value)
	}
	return n
}

// Check returns the first error in the event's form and size: a
// [*countersign.MalformedError] or a [*countersign.LimitError]. It doesn't compare the
// content with the schema.
func (e Event) Check() error {
	if n := e.Size(); n > MaxEventBytes {
		return &countersign.LimitError{Field: "event", Unit: "bytes", Limit: MaxEventBytes, Actual: int64(n)}
	}
	if err := countersign.CheckIdentity("event type", e.Type); err != nil {
		return err
	}
	if e.Generation > MaxGeneration {
		return &countersign.MalformedError{Field: "generation", Reason: "is above 2^31-1"}
	}
	if err := countersign.CheckIdentity("event source", e.Source); err != nil {
		return err
	}
	for _, optional := range []struct{ field, id string }{
		{"source type", e.SourceType}, {"stream type", e.StreamType}, {"stream id", e.StreamID}, {"subject", e.Subject},
		{"correlation id", e.CorrelationID}, {"causation id", e.CausationID}, {"caused by", e.CausedBy},
	} {
		if optional.id == "" {
			continue
		}
		if err := countersign.CheckIdentity(optional.field, optional.id); err != nil {
			return err
		}
	}
	if n := len(e.Tags); n > MaxTags {
		return &countersign.LimitError{Field: "tags", Unit: "items", Limit: MaxTags, Actual: int64(n)}
	}
	for _, t := range e.Tags {
		if err := t.Check(); err != nil {
			return err
		}
	}
	if err := valid.Time("occurred", e.Occurred); err != nil {
		return err
	}
	if err := jsonvalue.Check(e.Content, jsonvalue.Limits{}); err != nil {
		if len(e.Content) == 0 {
			return &countersign.MalformedError{Field: "content", Reason: "is empty"}
		}
		return &countersign.MalformedError{Field: "content", Reason: "is not JSON that can be stored: " + err.Error()}
	}
	return nil
}

// A Tag is a label of an event: a plain string, or a name with a value. A plain tag is
// never equal to a named one. Every store keeps tags as plain text, so don't put
// personal data in them.
type Tag struct {
	Name  string // "" for a plain tag
	Value string // may be empty if the tag has a name
}

// Check checks the name and the value with [countersign.CheckIdentity]. Only a named
// tag may have an empty value.
func (t Tag) Check() error {
	switch {
	case t.Name == "":
		return countersign.CheckIdentity("tag", t.Value)
	case t.Value == "":
		return countersign.CheckIdentity("tag name", t.Name)
	}
	if err := countersign.CheckIdentity("tag name", t.Name); err != nil {
		return err
	}
	return countersign.CheckIdentity("tag value", t.Value)
}
