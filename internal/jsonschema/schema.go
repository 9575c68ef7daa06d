package jsonschema

import (
	"bytes"
	"fmt"
	"math"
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

// A Compiler compiles the schemas of one registration. They share its limits of memory and time,
// so many small schemas cost no more than a large one. It is not safe for concurrent use.
type Compiler struct {
	memory   int64               // the bytes that may still be allocated, by the estimates below
	work     int64               // what checkVisits may still do, in its units
	patterns map[string]*pattern // by source: schemas often repeat them
	listed   int                 // the results of Source.Unchecked so far
}

// What a Compiler may spend for each MiB of schemas. Less than a MiB counts as one.
const (
	memoryPerMiB = 100 << 20
	workPerMiB   = 2 * maxVisitWork
)

// Estimates from above of allocated bytes. Counting real allocations would make a verdict depend
// on the machine. TestCostOfSchemas in internal/testing/cost checks them against the runtime's count.
const (
	valueMemory      = 160 // a JSON value in trees, and in the map of an enum or of properties
	schemaMemory     = 800 // a node, and what the parser notes about it
	urlMemory        = 600 // resolving an id or a reference
	urlByteMemory    = 40  // and each byte of it
	baseByteMemory   = 20  // and of its base
	stateMemory      = 200 // a multiset that checkVisits remembers, without its key
	dependencyMemory = 128 // a copy of a dependency
)

// NewCompiler returns a compiler for schemas that have so many bytes together.
func NewCompiler(size int) *Compiler {
	const mib = 1 << 20
	counted := int64(max(size, mib))
	return &Compiler{memory: counted * (memoryPerMiB / mib), work: counted * (workPerMiB / mib)}
}

// Compile is like the function [Compile], within what earlier schemas have left of the limits.
func (c *Compiler) Compile(schema []byte) (*Source, error) {
	p, err := c.compile(WithoutMark(schema), (*parser).checkMetaschema, (*parser).bindDynamic, (*parser).checkInPlace,
		(*parser).findDiscriminators, (*parser).checkVisits, (*parser).checkEnvelope)
	if err != nil {
		return nil, err
	}
	return &Source{p}, nil
}

// spend counts memory. It returns a [*SchemaError] if the limit is exceeded, now or since an earlier call.
func (c *Compiler) spend(bytes int64) error {
	c.memory -= bytes
	if c.memory < 0 {
		return &SchemaError{Reason: "the schemas of this registration need too much memory: register fewer at once, or simplify them"}
	}
	return nil
}

// A Loader compiles stored schemas. It has none of a [Compiler]'s limits, because a schema that any
// release has registered must keep working. The zero value is ready to use. It is not safe for
// concurrent use.
type Loader struct{ compiler Compiler }

// Load compiles a stored schema. The error is a [*SchemaError], and means that the text is damaged.
func (l *Loader) Load(schema []byte) (*Schema, error) {
	l.compiler.memory = math.MaxInt64
	p, err := l.compiler.compile(WithoutMark(Original(schema)), (*parser).checkMetaschema, (*parser).bindDynamic, (*parser).checkInPlace,
		(*parser).findDiscriminators)
	if err != nil {
		return nil, err
	}
	return p.result(), nil
}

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

// SchemaError says that a text is not a valid schema, or that its evaluation could take
// too long. It unwraps to the cause, if there is one: a [*jsonvalue.SyntaxError],
// [*jsonvalue.DepthError], [*jsonvalue.ValuesError], a [*NumberError] or a
// [*PanicError].
type SchemaError struct {
	Pointer string // the JSON pointer of the error, if it is known
	Reason  string
	Err     error
}

func (e *SchemaError) Error() string {
	text := "jsonschema: " + e.Reason
	if e.Pointer != "" {
		text = fmt.Sprintf("jsonschema: at %.500s: %s", e.Pointer, e.Reason)
	}
	if e.Err != nil {
		text += ": " + e.Err.Error()
	}
	return text
}

// Unwrap returns the cause.
func (e *SchemaError) Unwrap() error { return e.Err }

// NumberError says that a number is longer than [MaxNumberLength], or has an
// exponent beyond [MaxExponent].
type NumberError struct {
	Pointer string // the JSON pointer of the number
	Offset  int    // of the number in the text
}

func (e *NumberError) Error() string {
	return fmt.Sprintf("jsonschema: offset %d: the number at %.500q is longer than %d bytes or has an exponent beyond %d",
		e.Offset, e.Pointer, MaxNumberLength, MaxExponent)
}

// WorkError says that the evaluation of a document was stopped after [MaxSteps].
type WorkError struct {
	InBatch bool // it was stopped sooner, because the reserve of its [Batch] is used up
}

func (e *WorkError) Error() string {
	if e.InBatch {
		return "jsonschema: the documents of this batch take too many steps to evaluate: send fewer at once"
	}
	return fmt.Sprintf("jsonschema: the document takes more than %d steps to evaluate", MaxSteps)
}

// PanicError says that the evaluation of a schema or a document panicked. The error
// text doesn't include Value, because that may contain a part of the document.
type PanicError struct{ Value any }

func (e *PanicError) Error() string { return "jsonschema: panic" }
