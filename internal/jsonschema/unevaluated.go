package jsonschema

import (
	"slices"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// A markSet says which members or elements of a value have been evaluated. It has a bit for each,
// in evaluator.marks[start:end]. The zero value means that no schema asks for that.
type markSet struct{ start, end int32 }

func (m markSet) isKept() bool { return m.end > 0 }

// unevaluated returns the schema for the children of a value that no other keyword has evaluated,
// or none.
func (n *node) unevaluated(kind jsonvalue.Kind) int32 {
	switch kind {
	case jsonvalue.Object:
		return n.unevaluatedProperties
	case jsonvalue.Array:
		return n.unevaluatedItems
	default:
		return none
	}
}

// markedKeywords is like keywords, and notes which children they evaluate. A schema doesn't see the
// marks of the schemas around it, so it gets a set of its own.
func (o *evaluation) markedKeywords(n *node, kind jsonvalue.Kind) {
	e := o.e
	outer := o.x.marks
	start := len(e.marks)
	words := int(e.tree.Nodes[o.x.node].Size)/64 + 1
	e.steps -= 2 + words/2
	e.marks = slices.Grow(e.marks, words)[:start+words]
	clear(e.marks[start:])
	o.x.marks = markSet{int32(start), int32(start + words)}

	stopped := o.keywords(n, kind)
	if rest := n.unevaluated(kind); rest != none && !stopped {
		o.unevaluated(rest, kind)
	}
	// A schema that fails leaves no marks. But if its problems are collected, the document is
	// refused anyway, and a wrong member should not be called unknown as well.
	if outer.isKept() && (o.ok || o.found != nil) {
		for i, word := range e.marks[start:] {
			e.marks[int(outer.start)+i] |= word
		}
	}
	e.marks = e.marks[:start]
}

// mark notes that a child is evaluated. Shadowed members have no index.
func (o *evaluation) mark(index int) {
	if o.x.marks.isKept() {
		o.e.marks[int(o.x.marks.start)+index/64] |= 1 << (index % 64)
	}
}

func (o *evaluation) isMarked(index int) bool {
	return o.e.marks[int(o.x.marks.start)+index/64]&(1<<(index%64)) != 0
}

// unevaluated checks unevaluatedProperties or unevaluatedItems.
func (o *evaluation) unevaluated(schema int32, kind jsonvalue.Kind) {
	t := &o.e.tree
	index := -1
	for c := o.x.node + 1; c < t.Nodes[o.x.node].Next; c = t.Nodes[c].Next {
		o.e.steps--
		if t.Nodes[c].Shadowed {
			continue
		}
		index++
		if o.isMarked(index) {
			continue
		}
		o.mark(index)
		if o.unevaluatedChild(schema, kind, instance{node: c}) {
			return
		}
	}
}

func (o *evaluation) unevaluatedChild(schema int32, parent jsonvalue.Kind, child instance) bool {
	switch {
	case !o.e.nodes[schema].never:
		return o.check(schema, child)
	case parent == jsonvalue.Object:
		return o.failAt(child, "unevaluatedProperties", "must not be there: the schema has no such member")
	default:
		return o.failAt(child, "unevaluatedItems", "must not be there: the schema has no such element")
	}
}
