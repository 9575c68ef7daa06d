package jsonschema

import (
	"bytes"
	"slices"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// Processes of release 1c69713 read the same tables. If one of them can't compile a stored schema,
// it refuses all events of that event store. So a schema that needs more than that release has is
// stored in an envelope: a schema of draft 7, with the original text under a keyword that it ignores.
//
//	{"x-countersign-original":<the text>,"allOf":[<what old processes check>],"definitions":{…}}
//
// This is stored format.
const envelopeStart = `{"x-countersign-original":`

// A Fallback says what processes of 1c69713 do if draft 7 can't express a schema.
type Fallback int

const (
	// RefuseAll lets them refuse all documents, so that none is stored unchecked.
	RefuseAll Fallback = iota
	// CheckLess lets them accept all valid documents, and check what they can.
	CheckLess
)

// The ends of envelopes without a translation, and the JSON values that they add at most.
const (
	refusingEnd    = `,"allOf":[false]}`
	acceptingEnd   = `}`
	envelopeValues = 3
)

// checkEnvelope refuses a text that would be mistaken for an envelope, or that needs one and doesn't
// fit into the smallest.
func (p *parser) checkEnvelope() error {
	text := p.tree.Doc
	if bytes.HasPrefix(text, []byte(envelopeStart)) {
		return p.errorAt(1, "the keyword is reserved")
	}
	if !p.needsEnvelope {
		return nil
	}
	const reason = "too close to the limits: a stored schema of this kind needs 43 bytes, 3 values and 1 level more"
	if len(envelopeStart)+len(text)+len(refusingEnd) > MaxSchemaBytes {
		return &SchemaError{Reason: reason}
	}
	if err := jsonvalue.Check(text, jsonvalue.Limits{Depth: MaxDepth - 1, Values: MaxSchemaValues - envelopeValues}); err != nil {
		return &SchemaError{Reason: reason, Err: err}
	}
	return nil
}

// Stored returns the text to store, which every release can compile. It uses what is left of the
// compiler's limits, so call it after the last Compile. If too little is left, the fallback applies.
func (s *Source) Stored(fallback Fallback) []byte {
	p := s.parser
	if !p.needsEnvelope {
		return p.tree.Doc
	}
	start := slices.Concat([]byte(envelopeStart), p.tree.Doc)
	if fallback == CheckLess || p.isTranslatable() {
		if envelope, ok := p.translate(start); ok && p.compiler.compilesInRelease(envelope) {
			return envelope
		}
	}
	if fallback == RefuseAll {
		return append(start, refusingEnd...)
	}
	return append(start, acceptingEnd...)
}

// compilesInRelease reports whether 1c69713 accepts a schema.
func (c *Compiler) compilesInRelease(schema []byte) bool {
	p, err := c.compile(schema, (*parser).checkMetaschema, (*parser).checkInPlace, (*parser).checkAllVisits)
	return err == nil && !p.needsEnvelope
}

// Original returns the text that was registered, byte for byte, as a part of the stored one. Any
// other text is returned as it is.
func Original(stored []byte) []byte {
	if !bytes.HasPrefix(stored, []byte(envelopeStart)) {
		return stored
	}
	var tree jsonvalue.Tree
	if tree.Parse(stored, jsonvalue.Limits{Depth: MaxDepth, Values: MaxSchemaValues}) != nil {
		return stored
	}
	end := len(stored) - len(bytes.TrimLeft(stored[tree.Nodes[1].End:], " \t\r\n"))
	return stored[len(envelopeStart):end:end]
}
