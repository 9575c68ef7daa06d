package jsonschema

import (
	"bytes"
	"cmp"
	"net/url"
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// A parser converts a schema document to nodes. A place is the index of a JSON value in
// its tree.
//
// The parser only looks for schemas where the draft allows them: the members of
// properties can have any name, and const, enum, default and examples contain no
// schemas. It ignores malformed keywords, because checkMetaschema refuses them later.
type parser struct {
	tree  *jsonvalue.Tree
	draft draft
	nodes []*node

	parsed []*node // the nodes before bindDynamic, also those that nothing refers to

	compiler *Compiler
	scratch  []byte

	at      map[int32]int32 // from the place of a schema to its node
	queue   []int32         // places of schemas that are not parsed yet
	refs    []reference
	targets map[referenceKey]int32 // the places of the references that are resolved

	base   *url.URL           // of the schema that is being parsed
	bases  map[int32]*url.URL // by the place of a schema, from the one around it
	named  map[string]int32   // places of schemas, by their absolute id
	hasRef map[int32]bool     // places of schemas with a $ref, whose other keywords are ignored

	resource       int32                     // of the schema that is being parsed; see node
	resourceBases  map[int32]*url.URL        // by the place of a resource
	dynamicAnchors map[int32][]dynamicAnchor // by the place of a resource
	anchorNames    map[int32]string          // of the dynamic anchors, by the place of their schema
	dynamicRefs    map[int32]string          // from a node that is a dynamic reference to the anchor's name

	detached     map[int32]bool // places of schemas where the metaschema expects none
	patternSize  int            // the total size of all compiled patterns
	patternSteps int            // see Schema
}

// schema returns the node for the schema at a place. If the node is new, it is parsed
// later: schemas can refer to each other.
func (p *parser) schema(place int32) int32 {
	if n, ok := p.at[place]; ok {
		return n
	}
	n := p.addNode(place)
	p.at[place], p.bases[place] = n, p.base
	p.queue = append(p.queue, place)
	return n
}

func (p *parser) addNode(place int32) int32 {
	n := newNode(place)
	n.resource = p.resource
	n.draft = p.draft
	p.nodes = append(p.nodes, n)
	return int32(len(p.nodes) - 1)
}

// parse parses all schemas of the document, including those that nothing refers to.
func (p *parser) parse() error {
	p.schema(0)
	for {
		for len(p.queue) > 0 {
			place := p.queue[0]
			p.queue = p.queue[1:]
			if err := p.parseSchema(place); err != nil {
				return err
			}
		}
		if len(p.refs) == 0 {
			p.parsed = p.nodes
			return nil
		}
		if err := p.resolve(); err != nil { // may find more schemas
			return err
		}
	}
}

func (p *parser) errorAt(place int32, reason string) *SchemaError {
	return &SchemaError{Pointer: p.tree.Pointer(place), Reason: reason}
}

func (p *parser) parseSchema(place int32) error {
	if err := p.compiler.spend(schemaMemory); err != nil {
		return err
	}
	t, self := p.tree, p.at[place]
	switch t.Nodes[place].Kind {
	case jsonvalue.Bool:
		p.nodes[self].never = t.Doc[t.Nodes[place].Start] == 'f'
		return nil
	case jsonvalue.Object:
	default:
		return p.errorAt(place, "a schema is neither an object nor a boolean")
	}
	n := p.nodes[self]
	p.base = p.bases[place]
	p.resource = n.resource
	if ref, ok := t.Member(place, "$ref"); ok && p.draft < draft2019 {
		p.hasRef[place] = true
		if err := p.addReference(self, ref, false); err != nil {
			return err
		}
	} else if err := p.parseID(place); err != nil {
		return err
	}
	n.resource = p.resource
	for c := range p.children(place) {
		if err := p.parseMember(n, c); err != nil {
			return err
		}
	}
	if p.draft == draft4 {
		n.exclusiveOfDraft4(t, place)
	}
	if p.draft == draft2020 && len(n.tuple) > 0 { // items is what additionalItems was
		n.additionalItems = n.items
		n.items = none
	}
	if p.draft < draft2019 {
		return nil
	}
	if err := p.parseAnchors(self); err != nil {
		return err
	}
	return p.parseReferences(self)
}

// parseMember reads the member of a schema that is at a place.
func (p *parser) parseMember(n *node, place int32) error {
	switch name := string(p.tree.Name(place, nil)); {
	case name == "definitions":
		for s := range p.children(place) {
			p.schema(s)
		}
	case name == "$defs":
		p.parseDefs(place)
	case p.hasRef[n.place]:
	case name == "$schema":
		text, ok := p.text(place)
		if d, _ := draftOf(text); ok && d != p.draft {
			return p.errorAt(place, "a subschema is of another draft")
		}
	case name == "contentSchema" && p.draft >= draft2019: // it is never evaluated, but can have ids
		p.subschema(place)
	default:
		return p.parseKeyword(n, place, name)
	}
	return nil
}

// maxIDLength is the greatest length of an absolute id.
const maxIDLength = 2048

// parseID notes the id of a schema. It is the base of the references in that schema, unless it is
// only a fragment.
func (p *parser) parseID(place int32) error {
	id, ok := p.tree.Member(place, p.draft.idKeyword())
	text, isText := p.text(max(id, 0))
	if !ok || !isText || text == "" || text == "#" {
		return nil
	}
	absolute, err := p.absoluteURL(id, p.base, text, "an id is not a URL")
	if err != nil {
		return err
	}
	if len(absolute.String()) > maxIDLength {
		return p.errorAt(id, "an id is too long")
	}
	name := withoutFragment(absolute)
	if absolute.Fragment != "" {
		name += "#" + absolute.Fragment
	}
	if other, taken := p.named[name]; taken && other != place {
		return p.errorAt(id, "an id is used twice")
	}
	p.named[name] = place
	if base := *absolute; text[0] != '#' {
		base.Fragment, base.RawFragment = "", ""
		p.base = &base
		p.resource = place
		p.resourceBases[place] = p.base
	}
	return nil
}

func withoutFragment(u *url.URL) string {
	alone := *u
	alone.Fragment, alone.RawFragment = "", ""
	return alone.String()
}

// children iterates over the members or elements at a place.
func (p *parser) children(place int32) func(func(int32) bool) {
	return func(yield func(int32) bool) {
		nodes := p.tree.Nodes
		if nodes[place].Kind != jsonvalue.Object && nodes[place].Kind != jsonvalue.Array {
			return
		}
		for c := place + 1; c < nodes[place].Next; c = nodes[c].Next {
			if !yield(c) {
				return
			}
		}
	}
}

// parseDefs parses $defs, the new name of definitions. Drafts before 2019-09 don't
// define it, but many of their schemas use it.
func (p *parser) parseDefs(place int32) {
	if p.tree.Nodes[place].Kind != jsonvalue.Object {
		return
	}
	for c := range p.children(place) {
		if p.isSchema(c) {
			p.detach(c)
		}
	}
}

// detach is like schema, for a place that the metaschema doesn't treat as a schema. So
// it must be checked separately.
func (p *parser) detach(place int32) int32 {
	if _, known := p.at[place]; !known {
		p.detached[place] = true
	}
	return p.schema(place)
}

func (p *parser) isSchema(place int32) bool {
	kind := p.tree.Nodes[place].Kind
	return kind == jsonvalue.Object || kind == jsonvalue.Bool
}

func (p *parser) text(place int32) (string, bool) {
	if p.tree.Nodes[place].Kind != jsonvalue.String {
		return "", false
	}
	return string(p.tree.Text(place, nil)), true
}

// parseKeyword reads one keyword of a schema into its node, if the draft checks it. place is that
// of the keyword's value.
func (p *parser) parseKeyword(n *node, place int32, name string) error {
	if !p.draft.asserts(name) {
		return nil
	}
	t := p.tree
	kind, raw := t.Nodes[place].Kind, t.Raw(place)
	switch name {
	case "type":
		n.types = p.parseTypes(place)
	case "minimum":
		n.minimum = p.bound(place)
	case "maximum":
		n.maximum = p.bound(place)
	case "exclusiveMinimum":
		n.exclusiveMinimum = p.bound(place)
	case "exclusiveMaximum":
		n.exclusiveMaximum = p.bound(place)
	case "multipleOf":
		n.multipleOf = newDivisor(p.bound(place))
	case "minLength":
		n.minLength = p.count(place)
	case "maxLength":
		n.maxLength = p.count(place)
	case "minItems":
		n.minItems = p.count(place)
	case "maxItems":
		n.maxItems = p.count(place)
	case "minProperties":
		n.minProperties = p.count(place)
	case "maxProperties":
		n.maxProperties = p.count(place)
	case "uniqueItems":
		n.unique = string(raw) == "true"
	case "format":
		if text, _ := p.text(place); formats[text] != nil {
			n.format = text
		}
	case "pattern":
		if text, ok := p.text(place); ok {
			compiled, err := p.pattern(place, text)
			if err != nil {
				return err
			}
			n.pattern = compiled
		}
	case "properties":
		p.parseProperties(n, place)
	case "patternProperties":
		if kind != jsonvalue.Object {
			return nil
		}
		for c := range p.children(place) {
			compiled, err := p.pattern(c, string(t.Name(c, nil)))
			if err != nil {
				return err
			}
			n.patterns = append(n.patterns, patternProperty{compiled, p.schema(c)})
		}
	case "additionalProperties":
		n.additional = p.subschema(place)
	case "required":
		if kind != jsonvalue.Array {
			return nil
		}
		for c := range p.children(place) {
			if text, ok := p.text(c); ok {
				n.required = append(n.required, n.addName(text))
			}
		}
	case "dependencies", "dependentRequired", "dependentSchemas":
		p.parseDependencies(n, place, name)
	case "prefixItems":
		n.tuple = p.list(place)
	case "items":
		if kind == jsonvalue.Array {
			n.tuple = p.list(place)
		} else {
			n.items = p.subschema(place)
		}
	case "additionalItems":
		n.additionalItems = p.subschema(place)
	case "enum":
		return p.parseEnum(n, place)
	case "allOf":
		n.allOf = p.list(place)
	case "anyOf":
		n.anyOf = p.list(place)
	case "oneOf":
		n.oneOf = p.list(place)
	case "not":
		n.not = p.subschema(place)
	case "const":
		identity, err := p.identity(place)
		if err != nil {
			return err
		}
		n.constant = bytes.Clone(identity)
		n.constantText = p.showable(place)
		n.noteListed(kind, identity)
	case "contains":
		n.contains = p.subschema(place)
	case "minContains":
		n.minContains = p.count(place)
	case "maxContains":
		n.maxContains = p.count(place)
	case "propertyNames":
		n.propertyNames = p.subschema(place)
	case "if":
		n.condition = p.subschema(place)
	case "then":
		n.then = p.subschema(place)
	case "else":
		n.otherwise = p.subschema(place)
	case "unevaluatedProperties":
		n.unevaluatedProperties = p.subschema(place)
	case "unevaluatedItems":
		n.unevaluatedItems = p.subschema(place)
	}
	return nil
}

func (p *parser) subschema(place int32) int32 {
	if !p.isSchema(place) {
		return none
	}
	return p.schema(place)
}

func (p *parser) list(place int32) []int32 {
	if p.tree.Nodes[place].Kind != jsonvalue.Array {
		return nil
	}
	var all []int32
	for c := range p.children(place) {
		if p.isSchema(c) {
			all = append(all, p.schema(c))
		}
	}
	return all
}

func (p *parser) parseTypes(place int32) kinds {
	if text, ok := p.text(place); ok {
		return kindNamed(text)
	}
	var all kinds
	for c := range p.children(place) {
		if text, ok := p.text(c); ok {
			all |= kindNamed(text)
		}
	}
	return all
}

func (p *parser) bound(place int32) *bound {
	if p.tree.Nodes[place].Kind != jsonvalue.Number {
		return nil
	}
	raw := p.tree.Raw(place)
	return &bound{number: parseNumber(bytes.Clone(raw)), text: string(raw)}
}

func (p *parser) count(place int32) int {
	if p.tree.Nodes[place].Kind == jsonvalue.Number {
		if n, ok := parseCount(p.tree.Raw(place)); ok {
			return n
		}
	}
	return -1
}

func (p *parser) parseProperties(n *node, place int32) {
	if p.tree.Nodes[place].Kind != jsonvalue.Object {
		return
	}
	// The names of properties must come first in n.names, even if the schema has
	// required before properties.
	names := n.names
	n.names, n.slots = nil, nil
	for c := range p.children(place) {
		if p.isSchema(c) {
			n.addName(string(p.tree.Name(c, nil)))
			n.properties = append(n.properties, p.schema(c))
		}
	}
	for i := range n.required {
		n.required[i] = n.addName(names[n.required[i]])
	}
}

// addName returns the index of a name in n.names, and adds the name if it is new.
func (n *node) addName(name string) int32 {
	if i := slot(n, name); i != none {
		return i
	}
	i := int32(len(n.names))
	if n.names = append(n.names, name); n.slots != nil {
		n.slots[name] = i
	} else if len(n.names) > manyNames {
		n.slots = make(map[string]int32, 2*len(n.names))
		for i, name := range n.names {
			n.slots[name] = int32(i)
		}
	}
	return i
}

func (p *parser) parseDependencies(n *node, place int32, keyword string) {
	if p.tree.Nodes[place].Kind != jsonvalue.Object {
		return
	}
	n.dependencies = slices.Grow(n.dependencies, int(p.tree.Nodes[place].Size))
	for c := range p.children(place) {
		name := string(p.tree.Name(c, nil))
		d := dependency{keyword: keyword, place: c, name: name, schema: p.subschema(c), cost: 2 + len(name)/2}
		if d.schema == none {
			for r := range p.children(c) {
				if text, ok := p.text(r); ok {
					d.required = append(d.required, text)
					d.cost += 2 + len(text)/2
				}
			}
		}
		n.dependencies = append(n.dependencies, d)
	}
}

func (p *parser) parseEnum(n *node, place int32) error {
	if p.tree.Nodes[place].Kind != jsonvalue.Array {
		return nil
	}
	n.enum = make(map[string]struct{}, p.tree.Nodes[place].Size)
	var texts []string
	for c := range p.children(place) {
		identity, err := p.identity(c)
		if err != nil {
			return err
		}
		if _, twice := n.enum[string(identity)]; twice && p.draft < draft2019 {
			return p.errorAt(c, "a value is repeated in an enum")
		}
		n.noteListed(p.tree.Nodes[c].Kind, identity)
		n.enum[string(identity)] = struct{}{}
		if len(texts) < longDetail/2 { // with more, the text is too long to show anyway
			texts = append(texts, p.showable(c))
		}
	}
	n.enumText = cmp.Or(strings.Join(texts, ", "), "no values")
	return nil
}

// identity returns the identity of a value, which the next call overwrites, and counts the memory for
// a copy. A value can be in hundreds of identities, if references make schemas of nested constants.
func (p *parser) identity(place int32) ([]byte, error) {
	p.scratch = p.tree.AppendIdentity(p.scratch[:0], place, false)
	return p.scratch, p.compiler.spend(int64(len(p.scratch)) * 5 / 4) // the allocator rounds up
}

// showable returns the text of a scalar for messages. Arrays and objects are not shown,
// because they may have many lines.
func (p *parser) showable(place int32) string {
	switch p.tree.Nodes[place].Kind {
	case jsonvalue.Array:
		return "an array"
	case jsonvalue.Object:
		return "an object"
	default:
		return string(p.tree.Raw(place))
	}
}

// exclusiveOfDraft4 handles exclusiveMinimum and exclusiveMaximum of draft 4, where
// they are booleans that make minimum and maximum exclusive.
func (n *node) exclusiveOfDraft4(t *jsonvalue.Tree, place int32) {
	marked := func(name string) bool {
		c, ok := t.Member(place, name)
		return ok && string(t.Raw(c)) == "true"
	}
	n.exclusiveMinimum, n.exclusiveMaximum = nil, nil
	if marked("exclusiveMinimum") {
		n.minimum, n.exclusiveMinimum = nil, n.minimum
	}
	if marked("exclusiveMaximum") {
		n.maximum, n.exclusiveMaximum = nil, n.maximum
	}
}
