package jsonschema

import (
	"net/url"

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
