package jsonschema

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// Validate returns the problems of a document, or none if it matches the schema. They
// are sorted by pointer, keyword and message, and always the same for the same
// document. After [MaxProblems] problems, Validate stops. If an object has several
// members with the same name, the last one counts.
//
// If the document can't be validated, the error is a [*jsonvalue.SyntaxError],
// [*jsonvalue.DepthError] or [*jsonvalue.ValuesError], a [*NumberError], a
// [*WorkError], or a [*PanicError].
func (s *Schema) Validate(doc []byte) (problems []Problem, err error) {
	return s.validate(doc, boundedNumber)
}

// ValidatePayload is [Schema.Validate] for the payload of a job, in which a number can have any length and any
// exponent unless it overflows a float64.
//
// Such a number is cheap to check. Only multipleOf does more than compare digits, and it divides only a number that
// has no more decimal places than the schema's divisor.
func (s *Schema) ValidatePayload(doc []byte) (problems []Problem, err error) {
	return s.validate(doc, func(raw []byte) bool { return boundedNumber(raw) || !jsonvalue.OverflowsFloat(raw) })
}

func (s *Schema) validate(doc []byte, allowsNumber func(raw []byte) bool) (problems []Problem, err error) {
	e := evaluators.Get().(*evaluator)
	defer func() {
		if r := recover(); r != nil {
			problems, err = nil, &PanicError{Value: r}
			return // don't reuse the evaluator: its state may be inconsistent
		}
		e.release()
	}()
	if err := e.tree.Parse(doc, jsonvalue.Limits{Depth: MaxDepth, Values: MaxValues}); err != nil {
		return nil, err
	}
	if err := checkNumbers(&e.tree, allowsNumber); err != nil {
		return nil, err
	}
	if s.batch != nil {
		return s.batch.evaluate(e, s)
	}
	return new(Batch).evaluate(e, s)
}

// An evaluator evaluates one document at a time. A schema can visit a value thousands of times, so
// no keyword may allocate for a visit: they reuse the memory here.
type evaluator struct {
	nodes    []*node
	tree     jsonvalue.Tree
	steps    int // the remaining steps; see MaxSteps
	scratch  []byte
	other    []byte
	present  []uint64        // a stack of bit sets: which names the open objects have
	table    []hashedElement // for uniqueItems
	division division
	marks    []uint64 // a stack of bit sets; see markSet
	matcher  matcher
}

var evaluators = sync.Pool{New: func() any { return new(evaluator) }}

// keptNodes limits the memory that an evaluator keeps for the next document. One that
// has grown larger is dropped.
const keptNodes = 1 << 14

func (e *evaluator) release() {
	if cap(e.tree.Nodes) > keptNodes || cap(e.scratch) > keptNodes || cap(e.other) > keptNodes ||
		cap(e.marks) > keptNodes || cap(e.matcher.matches) > keptNodes {
		return
	}
	e.nodes, e.tree.Doc = nil, nil
	evaluators.Put(e)
}

// evaluate reports whether a value matches a schema. If e.steps is negative afterwards,
// the result is undefined.
func (e *evaluator) evaluate(schema int32, x instance, found *findings) bool {
	n := e.nodes[schema]
	if e.steps -= 8; e.steps < 0 {
		return false
	}
	if n.ref != none {
		return e.evaluate(n.ref, x, found)
	}
	o := evaluation{e: e, x: x, found: found, ok: true}
	if n.never {
		o.fail("false", "nothing is allowed here")
		return false
	}
	kind := e.kind(x)
	if kind == jsonvalue.Number {
		e.steps -= len(e.raw(x)) / 4
	}
	if n.types != 0 && !n.types.allows(kind, e.raw(x)) {
		o.fail("type", "must be %s", argument{types: n.types})
		return false
	}
	if x.marks.isKept() || n.unevaluated(kind) != none {
		o.markedKeywords(n, kind)
	} else {
		o.keywords(n, kind)
	}
	return o.ok
}

// keywords checks all keywords but type, unevaluatedProperties and unevaluatedItems.
func (o *evaluation) keywords(n *node, kind jsonvalue.Kind) bool {
	over := false
	switch kind {
	case jsonvalue.String:
		over = o.string(n)
	case jsonvalue.Number:
		over = o.number(n)
	case jsonvalue.Array:
		over = o.array(n)
	case jsonvalue.Object:
		over = o.object(n)
	}
	return over || o.equality(n) || o.combination(n)
}

// findings collects problems. If it is nil, nothing is collected, and the evaluation
// stops at the first problem.
type findings struct {
	problems []Problem
	bytes    int // the total size of the pointers; they can be long, because they contain member names

	maxProblems, maxBytes int // the first problem is collected whatever they are
}

const maxFindingBytes = 1 << 20

func (f *findings) full() bool {
	return len(f.problems) > 0 && (len(f.problems) >= f.maxProblems || f.bytes > f.maxBytes)
}

// An evaluation applies one schema to one value. Its methods for keywords return true
// if the evaluation must stop: because the result is known and no problems are
// collected, or because a limit is reached.
type evaluation struct {
	e     *evaluator
	x     instance
	found *findings
	ok    bool
}

// fail records a problem of the value and reports whether the evaluation must stop.
func (o *evaluation) fail(keyword, format string, args ...argument) bool {
	return o.failAt(o.x, keyword, format, args...)
}

func (o *evaluation) failAt(x instance, keyword, format string, args ...argument) bool {
	o.ok = false
	if o.found == nil || o.found.full() {
		return true
	}
	texts := make([]any, len(args))
	for i, a := range args {
		texts[i] = a.String()
	}
	pointer := o.e.tree.Pointer(x.node)
	o.found.bytes += len(pointer)
	o.found.problems = append(o.found.problems, Problem{
		Pointer: pointer, Keyword: keyword, Message: fmt.Sprintf(format, texts...),
	})
	return false
}

// check applies a subschema and reports whether the evaluation must stop.
func (o *evaluation) check(schema int32, x instance) bool {
	if o.e.evaluate(schema, x, o.found) {
		return false
	}
	o.ok = false
	return o.found == nil || o.found.full() || o.e.steps < 0
}

// An instance is what a schema is applied to: a value of the document, or the name of a
// member.
type instance struct {
	node  int32
	name  bool
	marks markSet // where a schema notes which members or elements it has evaluated
}

func (e *evaluator) kind(x instance) jsonvalue.Kind {
	if x.name {
		return jsonvalue.String
	}
	return e.tree.Nodes[x.node].Kind
}

func (e *evaluator) raw(x instance) []byte {
	n := &e.tree.Nodes[x.node]
	if x.name {
		return e.tree.Doc[n.NameStart:n.NameEnd]
	}
	return e.tree.Doc[n.Start:n.End]
}

// text returns the text of a string for patterns, lengths and formats. A surrogate
// without its partner is replaced by U+FFFD, so it counts as one character.
func (e *evaluator) text(x instance) []byte {
	var text []byte
	n := &e.tree.Nodes[x.node]
	escaped := n.Escaped
	if x.name {
		escaped = n.NameEscaped
		text = e.tree.Name(x.node, e.scratch)
	} else {
		text = e.tree.Text(x.node, e.scratch)
	}
	if escaped {
		e.scratch = text
		replaceSurrogates(text)
	}
	return text
}

// replaceSurrogates changes text in place. That is possible because both a surrogate
// and U+FFFD have three bytes.
func replaceSurrogates(text []byte) {
	for i := 0; i < len(text); {
		r, n := utf8.DecodeRune(text[i:])
		if r == utf8.RuneError && n == 1 && i+3 <= len(text) {
			n = copy(text[i:], "\uFFFD")
		}
		i += n
	}
}

// A Batch limits what the documents of one request cost together. Otherwise a thousand tiny
// documents could each take [MaxSteps], and each have [MaxProblems].
//
// Each document has its own allowance, which no other can use up: steps in proportion to its size,
// and its first problem. What it needs beyond that comes from the batch's reserve.
//
// The zero value is ready to use. It is not safe for concurrent use.
type Batch struct {
	// What was taken from the reserve.
	steps, problems, bytes int
}

// The reserve of a batch.
const (
	batchSteps    = 4 * MaxSteps
	batchProblems = 10 * MaxProblems
	batchBytes    = 2 * maxFindingBytes
)

// The steps of a document's own allowance.
const (
	stepsPerDocument = 10_000
	stepsPerByte     = 200
)

// Bind returns a copy of a schema whose validations count against the batch. Bind(nil) is nil.
func (b *Batch) Bind(s *Schema) *Schema {
	if s == nil {
		return nil
	}
	bound := *s
	bound.batch = b
	return &bound
}

// evaluate applies a schema to the evaluator's document. The only error is a [*WorkError].
func (b *Batch) evaluate(e *evaluator, s *Schema) ([]Problem, error) {
	// A pattern is charged for its worst case, which ordinary texts never reach. So the allowance
	// lets each byte pass the largest one.
	perByte := int64(stepsPerByte + s.patternSteps)
	allowance := int(min(stepsPerDocument+perByte*int64(len(e.tree.Doc)), MaxSteps))
	limit := min(allowance+batchSteps-b.steps, MaxSteps)
	found := findings{
		maxProblems: min(MaxProblems, batchProblems-b.problems),
		maxBytes:    min(maxFindingBytes, batchBytes-b.bytes),
	}
	e.nodes = s.nodes
	e.steps = limit
	e.evaluate(0, instance{}, &found)

	used := limit - max(e.steps, 0)
	b.steps += max(used-allowance, 0)
	b.problems += len(found.problems)
	b.bytes += found.bytes
	if e.steps < 0 {
		return nil, &WorkError{InBatch: limit < MaxSteps}
	}
	return sortProblems(found.problems), nil
}

// A Problem says why a document doesn't match a schema.
type Problem struct {
	// Pointer is the JSON pointer of the value. If a member is missing, it is that of the
	// object. If a member is not allowed, it is that of the member.
	Pointer string
	// Keyword is the schema's keyword that is violated, for example "required". It is
	// "false" if the schema is false.
	Keyword string
	// Message says what the schema requires. It contains no part of the document.
	Message string
}

func compareProblems(a, b Problem) int {
	return cmp.Or(
		strings.Compare(a.Pointer, b.Pointer),
		strings.Compare(a.Keyword, b.Keyword),
		strings.Compare(a.Message, b.Message),
	)
}

func sortProblems(problems []Problem) []Problem {
	slices.SortFunc(problems, compareProblems)
	return slices.Compact(problems)
}

// longDetail is the length in bytes above which a part of the schema is not shown in a
// message.
const longDetail = 200

// An argument is a part of a message. It is formatted only if the problem is collected: most
// failures are those of alternatives, which nobody sees.
type argument struct {
	text  string
	types kinds  // instead of the text, if not 0
	unit  string // of n, instead of the text, if not empty
	n     int
}

func (a argument) String() string {
	switch {
	case a.types != 0:
		return a.types.String()
	case a.unit != "":
		return strconv.Itoa(a.n) + " " + a.unit
	case len(a.text) > longDetail:
		return "(too long to show)"
	}
	return a.text
}

func detail(text string) argument { return argument{text: text} }

func count(n int, one, many string) argument {
	if n == 1 {
		return argument{n: n, unit: one}
	}
	return argument{n: n, unit: many}
}
