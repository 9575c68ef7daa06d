package jsonschema

import (
	"bytes"
	"net/url"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// A Schema is a compiled schema. It is immutable and safe for concurrent use, unless it is bound
// to a [Batch].
type Schema struct {
	nodes        []*node // the first one is the root
	patternSteps int     // for each byte, of the largest pattern
	batch        *Batch  // or nil
}

// A Source is a schema that is being registered, with what was found out about its text. It belongs to
// its [Compiler], and is not safe for concurrent use.
type Source struct{ parser *parser }

// Compile compiles a schema. $schema selects draft 4, 6, 7, 2019-09 or 2020-12; the default is draft 7.
// Every error is a [*SchemaError]. Compile refuses a schema if
//
//   - it is not JSON, repeats a member name, or doesn't match the metaschema of its draft,
//   - a $ref refers to another document, to nothing, or back to itself for the same value,
//   - an id or an anchor is used twice,
//   - a pattern is not a regular expression of Go, apart from lookahead and lookbehind,
//   - it exceeds the limits of this package.
//
// Up to draft 7, keywords next to a $ref are ignored, as these drafts say. Compile keeps no reference
// to the text.
func Compile(schema []byte) (*Schema, error) {
	source, err := NewCompiler(len(schema)).Compile(schema)
	if err != nil {
		return nil, err
	}
	return source.parser.result(), nil
}

// compile parses a schema, and runs the stages in their order.
func (c *Compiler) compile(schema []byte, stages ...func(*parser) error) (p *parser, err error) {
	defer func() {
		if r := recover(); r != nil {
			p, err = nil, &SchemaError{Reason: "it cannot be compiled", Err: &PanicError{Value: r}}
		}
	}()
	if len(schema) > MaxSchemaBytes {
		return nil, &SchemaError{Reason: "longer than 1 MiB"}
	}
	base := &url.URL{}
	p = &parser{
		tree: new(jsonvalue.Tree), draft: defaultDraft, at: map[int32]int32{}, hasRef: map[int32]bool{},
		base: base, bases: map[int32]*url.URL{}, named: map[string]int32{"": 0},
		compiler: c, detached: map[int32]bool{}, targets: map[referenceKey]int32{},
		resourceBases: map[int32]*url.URL{0: base}, dynamicAnchors: map[int32][]dynamicAnchor{},
		anchorNames: map[int32]string{}, dynamicRefs: map[int32]string{},
	}
	if err := p.tree.Parse(bytes.Clone(schema), jsonvalue.Limits{Depth: MaxDepth, Values: MaxSchemaValues}); err != nil {
		if len(schema) == 0 {
			return nil, &SchemaError{Reason: "the schema is empty; true takes any JSON", Err: err}
		}
		return nil, &SchemaError{Reason: "not a JSON document that a schema may be", Err: err}
	}
	if err := c.spend(valueMemory * int64(len(p.tree.Nodes))); err != nil {
		return nil, err
	}
	if err := p.checkDocument(); err != nil {
		return nil, err
	}
	if err := p.parse(); err != nil {
		return nil, err
	}
	for _, stage := range stages {
		if err := stage(p); err != nil {
			return nil, err
		}
	}
	return p, nil
}

func (p *parser) result() *Schema { return &Schema{nodes: p.nodes, patternSteps: p.patternSteps} }

// Places returns where the document has schemas, also those that only a $ref makes one: the
// indexes of their nodes in a [jsonvalue.Tree] of the text.
func (s *Source) Places() []int32 {
	var all []int32
	for _, n := range s.parser.parsed {
		if s.parser.isSchema(n.place) { // a reference can have a node of its own
			all = append(all, n.place)
		}
	}
	return all
}

// checkDocument checks what doesn't depend on the keywords, and sets the draft.
func (p *parser) checkDocument() error {
	t := p.tree
	for i := range t.Nodes {
		if t.Nodes[i].Shadowed {
			return p.errorAt(int32(i), "a member name is repeated")
		}
	}
	if err := checkNumbers(t, boundedNumber); err != nil {
		return &SchemaError{Pointer: err.Pointer, Reason: "a number is beyond the limits", Err: err}
	}
	if !p.isSchema(0) {
		return &SchemaError{Reason: "neither an object nor a boolean"}
	}
	if place, ok := t.Member(0, "$schema"); ok {
		name, _ := p.text(place)
		if p.draft, ok = draftOf(name); !ok {
			return p.errorAt(place, "$schema is not that of draft 4, 6, 7, 2019-09 or 2020-12")
		}
	}
	return nil
}

// Equal reports whether two schemas are the same JSON value. Then they accept the same
// documents. A text that is not valid JSON is equal only to the same text. Each can be a
// registered text or a stored one.
func Equal(a, b []byte) bool {
	a = WithoutMark(Original(a))
	b = WithoutMark(Original(b))
	return bytes.Equal(a, b) || bytes.Equal(jsonvalue.Identity(nil, a, false), jsonvalue.Identity(nil, b, false))
}
