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
	n := int32(len(p.nodes))
	p.at[place], p.bases[place] = n, p.base
	p.nodes = append(p.nodes, newNode(place))
	p.queue = append(p.queue, place)
	return n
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
	p.base = p.bases[place]
	ref, isRef := t.Member(place, "$ref")
	if isRef {
		if t.Nodes[ref].Kind != jsonvalue.String {
			return p.errorAt(ref, "a $ref is not a string")
		}
		p.hasRef[place] = true
		p.refs = append(p.refs, reference{from: self, place: ref, base: p.base})
	} else if err := p.parseID(place); err != nil {
		return err
	}
	n := p.nodes[self]
	for c := range p.children(place) {
		name := string(t.Name(c, nil))
		switch {
		case name == "definitions":
			for s := range p.children(c) {
				p.schema(s)
			}
		case name == "$defs":
			p.parseDefs(c)
		case isRef:
		default:
			if err := p.parseKeyword(n, place, c, name); err != nil {
				return err
			}
		}
	}
	if p.draft == draft4 {
		n.exclusiveOfDraft4(t, place)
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

// parseDefs parses $defs, the new name of definitions. The supported drafts don't
// define it, but many schemas use it.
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
