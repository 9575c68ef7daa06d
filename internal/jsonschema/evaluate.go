package jsonschema

import (
	"sync"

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
