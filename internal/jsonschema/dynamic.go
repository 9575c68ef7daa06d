package jsonschema

import (
	"encoding/binary"
	"slices"
)

// recursiveAnchor is the name under which $recursiveAnchor is a dynamic anchor. No $dynamicAnchor
// can have it.
const recursiveAnchor = "#"

// maxBoundSize limits the nodes that bindDynamic makes, plus their links to subschemas.
const maxBoundSize = 3 * MaxSchemaValues

// A dynamicAnchor is a schema with $dynamicAnchor or $recursiveAnchor.
type dynamicAnchor struct {
	name string
	node int32
}

// bindDynamic replaces dynamic references by ordinary ones. The target of such a reference is the
// anchor in the outermost resource that the evaluation has entered. So each node is copied for each
// scope in which it can be reached. After that, neither the evaluator nor the checks of the limits
// need to know about scopes.
func (p *parser) bindDynamic() error {
	if len(p.dynamicRefs) == 0 {
		return nil
	}
	b := binder{parser: p, slots: map[string]int{}, scopeByKey: map[string]int{}, entered: map[entry]int{}, copies: map[scoped]int32{}}
	var empty []int32
	for i := range p.nodes {
		name, isDynamic := p.dynamicRefs[int32(i)]
		if _, known := b.slots[name]; isDynamic && !known {
			b.slots[name] = len(empty)
			empty = append(empty, none)
		}
	}
	b.copyOf(0, b.intern(empty))
	var bound []*node
	for len(bound) < len(b.queue) && b.err == nil {
		bound = append(bound, b.bind(b.queue[len(bound)]))
	}
	p.nodes = bound
	return b.err
}

// A binder is the state of bindDynamic. A scope has the target for each name that a dynamic
// reference uses, or none.
type binder struct {
	parser *parser
	slots  map[string]int // from a name to its index in a scope

	scopes     [][]int32
	scopeByKey map[string]int
	entered    map[entry]int // the scope inside a resource

	copies map[scoped]int32 // indexes into queue
	queue  []scoped
	size   int   // see maxBoundSize
	err    error // the first exceeded limit
}

// A scoped is a node of the parser in a scope.
type scoped struct {
	node  int32
	scope int
}

// An entry is a resource with the scope outside of it.
type entry struct {
	resource int32
	scope    int
}

// bind returns the copy of a node, whose subschemas are copies too.
func (b *binder) bind(s scoped) *node {
	n := *b.parser.nodes[s.node]
	if name, isDynamic := b.parser.dynamicRefs[s.node]; isDynamic {
		if target := b.scopes[s.scope][b.slots[name]]; target != none {
			n.ref = target
		}
	}
	b.spend(1+len(n.dependencies), schemaMemory+dependencyMemory*len(n.dependencies))
	n.cloneLists()
	n.subschemas(func(sub *int32) { *sub = b.copyOf(*sub, s.scope) })
	return &n
}

// copyOf returns the index of the copy of a node that is reached from a scope.
func (b *binder) copyOf(node int32, outside int) int32 {
	b.spend(1, valueMemory)
	if b.err != nil {
		return none
	}
	s := scoped{node, b.enter(entry{b.parser.nodes[node].resource, outside})}
	index, known := b.copies[s]
	if !known {
		index = int32(len(b.queue))
		b.copies[s] = index
		b.queue = append(b.queue, s)
	}
	return index
}

// enter adds the anchors of a resource to a scope, unless an outer resource has their names.
func (b *binder) enter(e entry) int {
	anchors := b.parser.dynamicAnchors[e.resource]
	if len(anchors) == 0 {
		return e.scope
	}
	if inside, known := b.entered[e]; known {
		return inside
	}
	b.spend(len(anchors), stateMemory+32*len(b.slots))
	targets := slices.Clone(b.scopes[e.scope])
	for _, anchor := range anchors {
		if slot, used := b.slots[anchor.name]; used && targets[slot] == none {
			targets[slot] = anchor.node
		}
	}
	b.entered[e] = b.intern(targets)
	return b.entered[e]
}

// intern returns the index of a scope. Equal scopes have the same.
func (b *binder) intern(targets []int32) int {
	key := make([]byte, 0, 4*len(targets))
	for _, target := range targets {
		key = binary.BigEndian.AppendUint32(key, uint32(target))
	}
	index, known := b.scopeByKey[string(key)]
	if !known {
		index = len(b.scopes)
		b.scopeByKey[string(key)] = index
		b.scopes = append(b.scopes, targets)
	}
	return index
}

func (b *binder) spend(size, memory int) {
	b.size += size
	switch {
	case b.err != nil:
	case b.size > maxBoundSize:
		b.err = &SchemaError{Reason: "the dynamic references have too many combinations of targets"}
	default:
		b.err = b.parser.compiler.spend(int64(memory))
	}
}
