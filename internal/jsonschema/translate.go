package jsonschema

import (
	"slices"
	"strconv"
)

// isTranslatable reports whether draft 7 with the patterns of package regexp can express the schema.
func (p *parser) isTranslatable() bool {
	return !slices.ContainsFunc(p.nodes, func(n *node) bool {
		return n.unevaluatedProperties != none || n.unevaluatedItems != none ||
			n.contains != none && (n.minContains > 1 || n.maxContains >= 0) ||
			n.pattern.hasLookarounds() || n.hasLookaroundNames()
	})
}

func (n *node) hasLookaroundNames() bool {
	return slices.ContainsFunc(n.patterns, func(p patternProperty) bool { return p.pattern.hasLookarounds() })
}

// translate completes an envelope with the schema in draft 7. If the schema is not translatable, the
// result accepts more documents, and never fewer. It returns false if the result is too long.
func (p *parser) translate(start []byte) ([]byte, bool) {
	limit := min(3*len(start)+1024, MaxSchemaBytes)
	if p.compiler.spend(8*int64(limit)+valueMemory*int64(len(p.nodes)+len(p.parsed))) != nil {
		return nil, false
	}
	t := translator{
		parser: p, out: slices.Clone(start), limit: limit, exact: p.isTranslatable(),
		uses: make([]int, len(p.nodes)), isDefined: make([]bool, len(p.nodes)), verbatim: map[int32][]int32{},
	}
	for _, n := range p.parsed {
		t.verbatim[n.place] = p.verbatimKeywords(n)
	}
	t.uses[0]++
	for _, n := range p.nodes {
		n.subschemas(func(sub *int32) { t.uses[*sub]++ })
	}
	t.list("allOf", []int32{0})
	t.key("definitions")
	t.write("{")
	for i := 0; i < len(t.defined); i++ { // the list grows
		t.key(strconv.Itoa(int(t.defined[i])))
		t.body(p.nodes[t.defined[i]])
	}
	t.write("}}")
	return t.out, len(t.out) <= limit
}

// A translator writes nodes as JSON of draft 7.
type translator struct {
	parser *parser
	out    []byte
	limit  int  // of out; a longer text is incomplete
	exact  bool // false if keywords are left out

	verbatim map[int32][]int32 // by the place of a schema, which can have many nodes

	uses      []int // by node
	isDefined []bool
	defined   []int32 // the nodes that are written under definitions
}

func (t *translator) write(text string) {
	if len(t.out) <= t.limit {
		t.out = append(t.out, text...)
	}
}

// copy writes a part of the original.
func (t *translator) copy(start, end int32) {
	if len(t.out) <= t.limit {
		t.out = append(t.out, t.parser.tree.Doc[start:end]...)
	}
}

// separate writes a comma, unless an object or an array has just begun.
func (t *translator) separate() {
	if last := t.out[len(t.out)-1]; last != '{' && last != '[' {
		t.write(",")
	}
}

// key begins a member whose name needs no escapes.
func (t *translator) key(name string) {
	t.separate()
	t.write(`"` + name + `":`)
}

// keyAt begins a member with the name that a place has.
func (t *translator) keyAt(place int32) {
	t.separate()
	t.copy(t.parser.tree.Nodes[place].NameStart, t.parser.tree.Nodes[place].NameEnd)
	t.write(":")
}

// copyMember writes a member of the original as it is.
func (t *translator) copyMember(place int32) {
	t.keyAt(place)
	t.copy(t.parser.tree.Nodes[place].Start, t.parser.tree.Nodes[place].End)
}

// schema writes a node, or a reference to it if it has several uses.
func (t *translator) schema(index int32) {
	if t.uses[index] > 1 {
		t.reference(index)
	} else {
		t.body(t.parser.nodes[index])
	}
}

func (t *translator) reference(index int32) {
	if !t.isDefined[index] {
		t.isDefined[index] = true
		t.defined = append(t.defined, index)
	}
	t.write(`{"$ref":"#/definitions/` + strconv.Itoa(int(index)) + `"}`)
}

func (t *translator) subschema(keyword string, index int32) {
	if index != none {
		t.key(keyword)
		t.schema(index)
	}
}

func (t *translator) list(keyword string, indexes []int32) {
	if len(indexes) == 0 {
		return
	}
	t.key(keyword)
	t.write("[")
	for _, index := range indexes {
		t.separate()
		t.schema(index)
	}
	t.write("]")
}

func (t *translator) body(n *node) {
	switch {
	case len(t.out) > t.limit:
	case n.ref != none:
		t.reference(n.ref)
	case n.never || n.enum != nil && len(n.enum) == 0:
		t.write("false")
	default:
		t.write("{")
		t.scalarKeywords(n)
		t.objectKeywords(n)
		t.arrayKeywords(n)
		t.combinations(n)
		t.write("}")
	}
}

// verbatimKeywords returns the places of the keywords that are the same in draft 7.
func (p *parser) verbatimKeywords(n *node) []int32 {
	var places []int32
	for c := range p.children(n.place) {
		switch keyword := string(p.tree.Name(c, nil)); keyword {
		case "type", "enum", "const", "required", "multipleOf", "format", "uniqueItems",
			"minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties":
			if p.draft.asserts(keyword) {
				places = append(places, c)
			}
		case "pattern":
			if !n.pattern.hasLookarounds() {
				places = append(places, c)
			}
		}
	}
	return places
}

// scalarKeywords writes the keywords that have no subschemas.
func (t *translator) scalarKeywords(n *node) {
	for _, place := range t.verbatim[n.place] {
		t.copyMember(place)
	}
	// Draft 4 writes these in another way.
	t.bound("minimum", n.minimum)
	t.bound("maximum", n.maximum)
	t.bound("exclusiveMinimum", n.exclusiveMinimum)
	t.bound("exclusiveMaximum", n.exclusiveMaximum)
}

func (t *translator) bound(keyword string, b *bound) {
	if b != nil {
		t.key(keyword)
		t.write(b.text)
	}
}

func (t *translator) objectKeywords(n *node) {
	if len(n.properties) > 0 {
		t.key("properties")
		t.write("{")
		for _, index := range n.properties {
			t.namedSchema(index)
		}
		t.write("}")
	}
	t.subschema("propertyNames", n.propertyNames)
	if n.hasLookaroundNames() {
		return
	}
	if len(n.patterns) > 0 {
		t.key("patternProperties")
		t.write("{")
		for _, p := range n.patterns {
			t.namedSchema(p.schema)
		}
		t.write("}")
	}
	t.subschema("additionalProperties", n.additional)
}

// namedSchema writes a subschema under the name that it has in the original.
func (t *translator) namedSchema(index int32) {
	t.keyAt(t.parser.nodes[index].place)
	t.schema(index)
}

func (t *translator) arrayKeywords(n *node) {
	t.subschema("items", n.items)
	t.list("items", n.tuple)
	t.subschema("additionalItems", n.additionalItems)
	if n.minContains > 0 {
		t.subschema("contains", n.contains)
	}
}

// combinations writes the keywords that apply other schemas to the same value. Under not, if and
// oneOf, a subschema that accepts more could make the whole accept less. So they need an exact translation.
func (t *translator) combinations(n *node) {
	t.list("anyOf", n.anyOf)
	if t.exact {
		t.list("oneOf", n.oneOf)
		t.subschema("not", n.not)
		t.subschema("if", n.condition)
		t.subschema("then", n.then)
		t.subschema("else", n.otherwise)
	}
	relaxesOneOf := !t.exact && len(n.oneOf) > 0
	if len(n.allOf) == 0 && len(n.dependencies) == 0 && !relaxesOneOf {
		return
	}
	t.key("allOf")
	t.write("[")
	for _, index := range n.allOf {
		t.separate()
		t.schema(index)
	}
	for _, d := range n.dependencies { // one by one, because two keywords can have the same name
		t.separate()
		t.write(`{"dependencies":{`)
		if d.schema == none {
			t.copyMember(d.place)
		} else {
			t.namedSchema(d.schema)
		}
		t.write("}}")
	}
	if relaxesOneOf {
		t.separate()
		t.write("{")
		t.list("anyOf", n.oneOf)
		t.write("}")
	}
	t.write("]")
}
