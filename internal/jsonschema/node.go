package jsonschema

// none is the index of a subschema that doesn't exist.
const none = int32(-1)

// A node is a compiled schema or subschema. It refers to its subschemas by their
// indexes in [Schema].nodes.
type node struct {
	place int32 // see parser
	never bool  // the schema is false: nothing matches

	ref   int32
	types kinds // 0 means all types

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

	minProperties, maxProperties int

	items           int32   // the schema of every element
	tuple           []int32 // the schemas of the first elements
	additionalItems int32
	contains        int32

	minItems, maxItems int
	unique             bool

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

// looksIntoObjects reports whether n has schemas for the members of an object.
func (n *node) looksIntoObjects() bool {
	return len(n.properties) > 0 || len(n.patterns) > 0 || n.additional != none
}

// looksIntoArrays reports whether n has schemas for the elements of an array.
func (n *node) looksIntoArrays() bool {
	return n.items != none || len(n.tuple) > 0 || n.contains != none
}
