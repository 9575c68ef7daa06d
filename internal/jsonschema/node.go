package jsonschema

import (
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// none is the index of a subschema that doesn't exist.
const none = int32(-1)

// A node is a compiled schema or subschema. It refers to its subschemas by their
// indexes in [Schema].nodes.
type node struct {
	place    int32 // see parser
	resource int32 // the place of the nearest schema with an id, or of the root
	ref      int32 // if it is not none, the node has no other keywords
	draft    draft
	never    bool  // the schema is false: nothing matches
	types    kinds // 0 means all types

	minimum, maximum, exclusiveMinimum, exclusiveMaximum *bound
	multipleOf                                           *divisor

	minLength, maxLength int
	pattern              *pattern
	format               string

	names         []string         // the names in properties and then those in required
	slots         map[string]int32 // from name to its index in names; nil if there are few
	properties    []int32          // the schemas for the first names
	required      []int32          // indexes into names
	patterns      []patternProperty
	additional    int32
	propertyNames int32
	dependencies  []dependency

	discriminators        []discriminator
	unevaluatedProperties int32

	minProperties, maxProperties int

	tuple            []int32 // the schemas of the first elements
	items            int32   // the schema of every element
	additionalItems  int32   // the schema of the elements after tuple
	contains         int32
	unevaluatedItems int32

	minContains, maxContains int

	minItems, maxItems int
	unique             bool

	listsUnfit   bool   // const or enum has a value that a discriminator can't have
	constant     []byte // see jsonvalue.Identity
	constantText string
	enum         map[string]struct{} // see jsonvalue.Identity
	enumText     string

	allOf, anyOf, oneOf             []int32
	not, condition, then, otherwise int32
}

// A bound is a number in a schema, with its original text for messages.
type bound struct {
	number
	text string
}

type patternProperty struct {
	pattern *pattern
	schema  int32
}

type dependency struct {
	keyword  string
	place    int32
	name     string
	required []string
	schema   int32
	cost     int // the steps per member of the object
}

func newNode(place int32) *node {
	return &node{
		place: place, ref: none, minLength: -1, maxLength: -1, additional: none, propertyNames: none,
		minProperties: -1, maxProperties: -1, items: none, additionalItems: none, contains: none,
		minItems: -1, maxItems: -1, not: none, condition: none, then: none, otherwise: none,
		unevaluatedProperties: none, unevaluatedItems: none, minContains: 1, maxContains: -1,
	}
}

// manyNames is the number of names from which a map is faster than a linear search.
const manyNames = 8

// slot returns the index of a name in n.names, or none.
func slot[S string | []byte](n *node, name S) int32 {
	if n.slots != nil {
		if i, ok := n.slots[string(name)]; ok {
			return i
		}
		return none
	}
	for i := range n.names {
		if n.names[i] == string(name) {
			return int32(i)
		}
	}
	return none
}

// inPlace calls visit for each subschema that applies to the same value as n.
func (n *node) inPlace(visit func(int32)) {
	one := func(s int32) {
		if s != none {
			visit(s)
		}
	}
	one(n.ref)
	for _, all := range [][]int32{n.allOf, n.anyOf, n.oneOf} {
		for _, s := range all {
			visit(s)
		}
	}
	one(n.not)
	one(n.condition)
	one(n.then)
	one(n.otherwise)
	for i := range n.dependencies {
		one(n.dependencies[i].schema)
	}
}

// subschemas calls visit for each link from n to a subschema.
func (n *node) subschemas(visit func(*int32)) {
	one := func(link *int32) {
		if *link != none {
			visit(link)
		}
	}
	for _, link := range []*int32{
		&n.ref, &n.additional, &n.propertyNames, &n.unevaluatedProperties, &n.items, &n.additionalItems,
		&n.contains, &n.unevaluatedItems, &n.not, &n.condition, &n.then, &n.otherwise,
	} {
		one(link)
	}
	for _, list := range [][]int32{n.properties, n.tuple, n.allOf, n.anyOf, n.oneOf} {
		for i := range list {
			one(&list[i])
		}
	}
	for i := range n.patterns {
		one(&n.patterns[i].schema)
	}
	for i := range n.dependencies {
		one(&n.dependencies[i].schema)
	}
}

// cloneLists gives a copy of a node its own links to subschemas.
func (n *node) cloneLists() {
	for _, list := range []*[]int32{&n.properties, &n.tuple, &n.allOf, &n.anyOf, &n.oneOf} {
		*list = slices.Clone(*list)
	}
	n.patterns = slices.Clone(n.patterns)
	n.dependencies = slices.Clone(n.dependencies)
}

// followRefs returns the first node on a chain of references that is no reference.
func followRefs(nodes []*node, index int32) int32 {
	for nodes[index].ref != none {
		index = nodes[index].ref
	}
	return index
}

// looksIntoObjects reports whether n has schemas for the members of an object.
func (n *node) looksIntoObjects() bool {
	return len(n.properties) > 0 || len(n.patterns) > 0 || n.additional != none || n.unevaluatedProperties != none
}

// looksIntoArrays reports whether n has schemas for the elements of an array.
func (n *node) looksIntoArrays() bool {
	return n.items != none || len(n.tuple) > 0 || n.contains != none || n.unevaluatedItems != none
}

// kinds is a set of the seven types of JSON Schema.
type kinds uint8

const (
	kindNull kinds = 1 << iota
	kindBoolean
	kindInteger
	kindNumber
	kindString
	kindArray
	kindObject
)

var kindNames = []string{"null", "boolean", "integer", "number", "string", "array", "object"}

func kindNamed(name string) kinds {
	for i, n := range kindNames {
		if n == name {
			return 1 << i
		}
	}
	return 0
}

func (k kinds) String() string {
	var names []string
	for i, n := range kindNames {
		if k&(1<<i) != 0 {
			names = append(names, n)
		}
	}
	return strings.Join(names, " or ")
}

// allows reports whether a value has one of the types. Every number without a fraction
// is an integer, also 1.0.
func (k kinds) allows(kind jsonvalue.Kind, raw []byte) bool {
	switch kind {
	case jsonvalue.Null:
		return k&kindNull != 0
	case jsonvalue.Bool:
		return k&kindBoolean != 0
	case jsonvalue.String:
		return k&kindString != 0
	case jsonvalue.Array:
		return k&kindArray != 0
	case jsonvalue.Object:
		return k&kindObject != 0
	default:
		return k&kindNumber != 0 || k&kindInteger != 0 && isInteger(raw)
	}
}
