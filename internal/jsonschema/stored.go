package jsonschema

import (
	"bytes"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// The releases 8df8771 and 1d212f7b store some schemas in an envelope, with a translation to draft 7 that nobody reads any more:
//
//	{"x-countersign-original":<the text>,"allOf":[<the translation>],"definitions":{…}}
//
// This is stored format.
const envelopeStart = `{"x-countersign-original":`

// checkEnvelope refuses a text that would be mistaken for an envelope.
func (p *parser) checkEnvelope() error {
	if bytes.HasPrefix(p.tree.Doc, []byte(envelopeStart)) {
		return p.errorAt(1, "the keyword is reserved")
	}
	return nil
}

// WithoutMark returns a schema without the byte order mark that an editor has saved before it. The mark is not stored.
func WithoutMark(schema []byte) []byte {
	return bytes.TrimPrefix(schema, []byte(jsonvalue.ByteOrderMark))
}

// Text returns the text to store. It shares no memory with the one that was compiled.
func (s *Source) Text() []byte { return s.parser.tree.Doc }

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
