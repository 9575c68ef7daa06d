package jsonschema

import (
	"bytes"
	"hash/maphash"
	"slices"
	"unicode/utf8"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// equality checks const and enum.
func (o *evaluation) equality(n *node) bool {
	if n.constant == nil && n.enum == nil {
		return false
	}
	raw := o.e.raw(o.x)
	o.e.steps -= 2 * len(raw)
	if o.x.name {
		o.e.other = o.e.tree.AppendNameIdentity(o.e.other[:0], o.x.node)
	} else {
		o.e.other = o.e.tree.AppendIdentity(o.e.other[:0], o.x.node, false)
	}
	identity := o.e.other
	if n.constant != nil && !bytes.Equal(identity, n.constant) {
		if o.fail("const", "must be %s", detail(n.constantText)) {
			return true
		}
	}
	if n.enum != nil {
		if _, ok := n.enum[string(identity)]; !ok {
			return o.fail("enum", "must be one of %s", detail(n.enumText))
		}
	}
	return false
}

func (o *evaluation) string(n *node) bool {
	if n.minLength < 0 && n.maxLength < 0 && n.pattern == nil && n.format == "" {
		return false
	}
	text := o.e.text(o.x)
	if n.minLength >= 0 || n.maxLength >= 0 {
		o.e.steps -= len(text) / 2
		length := countCharacters(text)
		if length < n.minLength && o.fail("minLength", "must have at least %s", count(n.minLength, "character", "characters")) {
			return true
		}
		if n.maxLength >= 0 && length > n.maxLength && o.fail("maxLength", "must have at most %s", count(n.maxLength, "character", "characters")) {
			return true
		}
	}
	if n.pattern != nil {
		if o.e.steps -= n.pattern.cost(len(text)); o.e.steps < 0 {
			return true
		}
		if !o.e.matcher.match(n.pattern, text) && o.fail("pattern", "must match the pattern %s", detail(n.pattern.source)) {
			return true
		}
	}
	if n.format != "" {
		if o.e.steps -= 50 + 20*len(text); o.e.steps < 0 {
			return true
		}
		if !formats[n.format](text) {
			return o.fail("format", "must have the format %s", detail(n.format))
		}
	}
	return false
}

func (o *evaluation) number(n *node) bool {
	if n.minimum == nil && n.maximum == nil && n.exclusiveMinimum == nil && n.exclusiveMaximum == nil && n.multipleOf == nil {
		return false
	}
	raw := o.e.raw(o.x)
	o.e.steps -= len(raw)
	v := parseNumber(raw)
	return n.minimum != nil && v.compare(n.minimum.number) < 0 &&
		o.fail("minimum", "must be at least %s", detail(n.minimum.text)) ||
		n.maximum != nil && v.compare(n.maximum.number) > 0 &&
			o.fail("maximum", "must be at most %s", detail(n.maximum.text)) ||
		n.exclusiveMinimum != nil && v.compare(n.exclusiveMinimum.number) <= 0 &&
			o.fail("exclusiveMinimum", "must be greater than %s", detail(n.exclusiveMinimum.text)) ||
		n.exclusiveMaximum != nil && v.compare(n.exclusiveMaximum.number) >= 0 &&
			o.fail("exclusiveMaximum", "must be less than %s", detail(n.exclusiveMaximum.text)) ||
		n.multipleOf != nil && !o.e.isMultiple(v, n.multipleOf) &&
			o.fail("multipleOf", "must be a multiple of %s", detail(n.multipleOf.text))
}

// countCharacters counts the code points of valid UTF-8. [utf8.RuneCount] copies a text that is not ASCII.
func countCharacters(text []byte) int {
	n := 0
	for _, b := range text {
		if utf8.RuneStart(b) {
			n++
		}
	}
	return n
}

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

func (o *evaluation) object(n *node) bool {
	if o.found == nil && o.isRuledOut(n) {
		o.ok = false
		return true
	}
	t := &o.e.tree
	size := int(t.Nodes[o.x.node].Size)
	if size < n.minProperties && o.fail("minProperties", "must have at least %s", count(n.minProperties, "member", "members")) {
		return true
	}
	if n.maxProperties >= 0 && size > n.maxProperties && o.fail("maxProperties", "must have at most %s", count(n.maxProperties, "member", "members")) {
		return true
	}
	if n.looksIntoObjects() || len(n.required) > 0 {
		if o.members(n) {
			return true
		}
	}
	if size == 0 || n.propertyNames == none && len(n.dependencies) == 0 {
		return false
	}
	written := 0 // members with a repeated name take time, too
	for c := o.x.node + 1; c < t.Nodes[o.x.node].Next; c = t.Nodes[c].Next {
		written++
	}
	o.e.steps -= written - size
	if n.propertyNames != none {
		for c := o.x.node + 1; c < t.Nodes[o.x.node].Next; c = t.Nodes[c].Next {
			if !t.Nodes[c].Shadowed && !o.e.evaluate(n.propertyNames, instance{node: c, name: true}, nil) &&
				o.failAt(instance{node: c}, "propertyNames", "must have a name that matches the schema under propertyNames") {
				return true
			}
		}
	}
	for i := range n.dependencies {
		if o.dependency(&n.dependencies[i], written) {
			return true
		}
	}
	return false
}

// members checks properties, patternProperties, additionalProperties and
// required in one pass.
func (o *evaluation) members(n *node) bool {
	t := &o.e.tree
	var room [2]uint64
	seen := room[:]
	if len(n.names) > 64*len(room) {
		start := len(o.e.present)
		words := (len(n.names) + 63) / 64
		o.e.present = slices.Grow(o.e.present, words)[:start+words]
		defer func() { o.e.present = o.e.present[:start] }()
		seen = o.e.present[start:]
		clear(seen)
		o.e.steps -= len(seen)
	}
	index := -1
	for c := o.x.node + 1; c < t.Nodes[o.x.node].Next; c = t.Nodes[c].Next {
		m := &t.Nodes[c]
		if o.e.steps -= 4 + int(m.NameEnd-m.NameStart)/4; o.e.steps < 0 {
			return true
		}
		if m.Shadowed {
			continue
		}
		index++
		name := t.Name(c, o.e.other)
		if m.NameEscaped {
			o.e.other = name
		}
		described := false
		if i := slot(n, name); i != none {
			seen[i/64] |= 1 << (i % 64)
			if int(i) < len(n.properties) {
				described = true
				if o.check(n.properties[i], instance{node: c}) {
					return true
				}
			}
		}
		for i := range n.patterns {
			p := &n.patterns[i]
			text := o.e.text(instance{node: c, name: true})
			if o.e.steps -= p.pattern.cost(len(text)); o.e.steps < 0 {
				return true
			}
			if o.e.matcher.match(p.pattern, text) {
				described = true
				if o.check(p.schema, instance{node: c}) {
					return true
				}
			}
		}
		if described || n.additional != none {
			o.mark(index)
		}
		if described || n.additional == none {
			continue
		}
		if o.e.nodes[n.additional].never {
			if o.failAt(instance{node: c}, "additionalProperties", "must not be there: the schema has no such member") {
				return true
			}
		} else if o.check(n.additional, instance{node: c}) {
			return true
		}
	}
	o.e.steps -= len(n.required)
	for _, i := range n.required {
		if seen[i/64]&(1<<(i%64)) == 0 && o.fail("required", "must have the member %q", detail(n.names[i])) {
			return true
		}
	}
	return false
}

func (o *evaluation) dependency(d *dependency, members int) bool {
	t := &o.e.tree
	if o.e.steps -= d.cost * members; o.e.steps < 0 {
		return true
	}
	if _, ok := t.Member(o.x.node, d.name); !ok {
		return false
	}
	for _, name := range d.required {
		if _, ok := t.Member(o.x.node, name); !ok &&
			o.fail(d.keyword, "must have the member %q because it has %q", detail(name), detail(d.name)) {
			return true
		}
	}
	return d.schema != none && o.check(d.schema, o.x)
}

// combination checks the keywords that apply other schemas to the same value.
func (o *evaluation) combination(n *node) bool {
	for _, s := range n.allOf {
		if o.check(s, o.x) {
			return true
		}
	}
	if len(n.anyOf) > 0 && !o.matchesAny(n.anyOf) {
		if o.fail("anyOf", "must match one of %s", count(len(n.anyOf), "schema", "schemas")) || o.reportLikely(n.anyOf) {
			return true
		}
	}
	if len(n.oneOf) > 0 {
		matched := 0
		for _, s := range n.oneOf {
			if o.matches(s) {
				if matched++; matched > 1 {
					break
				}
			}
		}
		if matched != 1 {
			if o.fail("oneOf", "must match exactly one of %s", count(len(n.oneOf), "schema", "schemas")) ||
				matched == 0 && o.reportLikely(n.oneOf) {
				return true
			}
		}
	}
	if n.not != none && o.e.evaluate(n.not, instance{node: o.x.node, name: o.x.name}, nil) && // it leaves no marks
		o.fail("not", "must not match the schema under not") {
		return true
	}
	if n.condition != none && (n.then != none || n.otherwise != none || o.x.marks.isKept()) {
		next := n.otherwise
		if o.matches(n.condition) {
			next = n.then
		}
		return next != none && o.check(next, o.x)
	}
	return false
}

// matches reports whether the value matches a schema. It records no problems.
func (o *evaluation) matches(schema int32) bool { return o.e.evaluate(schema, o.x, nil) }

// matchesAny reports whether the value matches one of the schemas. If marks are kept, it tries all,
// because each match leaves some.
func (o *evaluation) matchesAny(schemas []int32) bool {
	matched := false
	for _, s := range schemas {
		if o.matches(s) {
			matched = true
			if !o.x.marks.isKept() {
				break
			}
		}
	}
	return matched
}

// reportLikely adds the problems of the alternative that the author of the document
// probably meant: the only alternative, or the only one that allows the value's type.
func (o *evaluation) reportLikely(alternatives []int32) bool {
	meant := none
	for _, s := range alternatives {
		n := followRefs(o.e.nodes, s)
		if types := o.e.nodes[n].types; o.e.nodes[n].never || types != 0 && !types.allows(o.e.kind(o.x), o.e.raw(o.x)) {
			continue
		}
		if meant != none {
			return false
		}
		meant = s
	}
	return meant != none && o.check(meant, o.x)
}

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
