package jsonschema

import (
	"bytes"
	"hash/maphash"
	"slices"
)

func (o *evaluation) array(n *node) bool {
	t := &o.e.tree
	size := int(t.Nodes[o.x.node].Size)
	if size < n.minItems && o.fail("minItems", "must have at least %s", count(n.minItems, "element", "elements")) {
		return true
	}
	if n.maxItems >= 0 && size > n.maxItems && o.fail("maxItems", "must have at most %s", count(n.maxItems, "element", "elements")) {
		return true
	}
	if n.items != none || len(n.tuple) > 0 {
		index := 0
		for c := o.x.node + 1; c < t.Nodes[o.x.node].Next; c = t.Nodes[c].Next {
			schema := n.items
			if schema == none {
				if index < len(n.tuple) {
					schema = n.tuple[index]
				} else {
					schema = n.additionalItems
				}
			}
			index++
			if schema == none {
				break // no later element has a schema either
			}
			o.mark(index - 1)
			if o.element(n, schema, c, index > len(n.tuple)) {
				return true
			}
		}
	}
	if n.unique && size > 1 && !o.unique() && o.fail("uniqueItems", "must not have equal elements") {
		return true
	}
	return n.contains != none && o.contains(n)
}

// element checks one element. If the schema allows no more elements, it says so, which
// is a better message than "nothing is allowed here".
func (o *evaluation) element(n *node, schema, c int32, additional bool) bool {
	if additional && n.items == none && o.e.nodes[schema].never {
		keyword := "additionalItems"
		if n.draft >= draft2020 {
			keyword = "items"
		}
		return o.failAt(instance{node: c}, keyword, "must not be there: the schema has %s", count(len(n.tuple), "element", "elements"))
	}
	return o.check(schema, instance{node: c})
}

// A hashedElement is an entry of the hash table of uniqueItems. No element is node 0, so that is a free one.
type hashedElement struct {
	node int32
	hash uint32 // of its identity
}

var seed = maphash.MakeSeed()

func (o *evaluation) unique() bool {
	t := &o.e.tree
	size := 2 * int(t.Nodes[o.x.node].Size)
	o.e.table = slices.Grow(o.e.table[:0], size)[:size]
	clear(o.e.table)
	for c := o.x.node + 1; c < t.Nodes[o.x.node].Next; c = t.Nodes[c].Next {
		if o.e.steps -= 20 + 4*int(t.Nodes[c].End-t.Nodes[c].Start); o.e.steps < 0 {
			return true
		}
		if !o.e.insertElement(c) {
			return false
		}
	}
	return true
}

// insertElement adds an element to e.table. It returns false if an equal one is there.
func (e *evaluator) insertElement(node int32) bool {
	e.other = e.tree.AppendIdentity(e.other[:0], node, false)
	hash := uint32(maphash.Bytes(seed, e.other))
	size := uint32(len(e.table))
	for i := hash % size; ; i = (i + 1) % size {
		entry := &e.table[i]
		if entry.node == 0 {
			*entry = hashedElement{node, hash}
			return true
		}
		if entry.hash == hash {
			e.scratch = e.tree.AppendIdentity(e.scratch[:0], entry.node, false)
			if bytes.Equal(e.scratch, e.other) {
				return false
			}
		}
	}
}

// contains checks contains, minContains and maxContains.
func (o *evaluation) contains(n *node) bool {
	switch matched := o.countContained(n); {
	case matched < n.minContains && n.minContains == 1:
		return o.fail("contains", "must have an element that matches the schema under contains")
	case matched < n.minContains:
		return o.fail("minContains", "must have at least %s the schema under contains", count(n.minContains, "element that matches", "elements that match"))
	case n.maxContains >= 0 && matched > n.maxContains:
		return o.fail("maxContains", "must have at most %s the schema under contains", count(n.maxContains, "element that matches", "elements that match"))
	default:
		return false
	}
}

// countContained counts the elements that match contains, as far as the verdict needs it.
func (o *evaluation) countContained(n *node) int {
	t := &o.e.tree
	marks := o.x.marks.isKept() && n.draft >= draft2020 // in 2019-09, unevaluatedItems ignores contains
	needsAll := marks || n.maxContains >= 0
	matched := 0
	index := 0
	for c := o.x.node + 1; c < t.Nodes[o.x.node].Next && (needsAll || matched < n.minContains); c = t.Nodes[c].Next {
		if o.e.evaluate(n.contains, instance{node: c}, nil) {
			matched++
			if marks {
				o.mark(index)
			}
		}
		index++
	}
	return matched
}
