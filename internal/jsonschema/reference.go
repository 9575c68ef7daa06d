package jsonschema

import (
	"encoding/binary"
	"net/url"
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// A reference is a $ref, $dynamicRef or $recursiveRef that must be resolved.
type reference struct {
	from    int32 // the node of the schema with the $ref
	place   int32 // the place of the $ref's value
	base    *url.URL
	dynamic bool
}

// addReference makes a node a reference to what the value at a place names.
func (p *parser) addReference(from, place int32, dynamic bool) error {
	if p.tree.Nodes[place].Kind != jsonvalue.String {
		return p.errorAt(place, "a $ref is not a string")
	}
	p.refs = append(p.refs, reference{from: from, place: place, base: p.base, dynamic: dynamic})
	return nil
}

// parseReferences reads the references of a schema of 2019-09 or later, where the keywords next to
// them count too. If there are any, each reference gets a node of its own in allOf.
func (p *parser) parseReferences(self int32) error {
	n := p.nodes[self]
	keywords := 0
	for c := range p.children(n.place) {
		if p.draft.asserts(string(p.tree.Name(c, nil))) {
			keywords++
		}
	}
	for _, keyword := range []string{"$ref", p.draft.dynamicKeyword()} {
		place, ok := p.tree.Member(n.place, keyword)
		if !ok {
			continue
		}
		from := self
		if keywords > 1 {
			if err := p.compiler.spend(schemaMemory); err != nil {
				return err
			}
			from = p.addNode(place)
			n.allOf = append(n.allOf, from)
		}
		if err := p.addReference(from, place, keyword != "$ref"); err != nil {
			return err
		}
	}
	return nil
}

// parseAnchors notes the names that a schema of 2019-09 or later has within its resource.
func (p *parser) parseAnchors(self int32) error {
	place := p.nodes[self].place
	if name := p.dynamicAnchorAt(place); name != "" {
		p.dynamicAnchors[p.resource] = append(p.dynamicAnchors[p.resource], dynamicAnchor{name, self})
		p.anchorNames[place] = name
	}
	for _, keyword := range []string{"$anchor", "$dynamicAnchor"} {
		anchor, ok := p.tree.Member(place, keyword)
		if !ok || keyword == "$dynamicAnchor" && p.draft < draft2020 {
			continue
		}
		text, _ := p.text(anchor)
		absolute, err := p.absoluteURL(anchor, p.base, "#"+text, "an anchor is malformed")
		if err != nil {
			return err
		}
		name := withoutFragment(absolute) + "#" + absolute.Fragment
		if other, taken := p.named[name]; taken && other != place {
			return p.errorAt(anchor, "an anchor is used twice")
		}
		p.named[name] = place
	}
	return nil
}

// dynamicAnchorAt returns the name of the dynamic anchor of the schema at a place, or "".
func (p *parser) dynamicAnchorAt(place int32) string {
	if p.draft == draft2019 {
		anchor, ok := p.tree.Member(place, "$recursiveAnchor")
		if ok && p.resourceBases[place] != nil && string(p.tree.Raw(anchor)) == "true" {
			return recursiveAnchor
		}
		return ""
	}
	anchor, ok := p.tree.Member(place, "$dynamicAnchor")
	if !ok {
		return ""
	}
	name, _ := p.text(anchor)
	return name
}

// resolve finds the schema for each $ref. It refuses references to other documents.
func (p *parser) resolve() error {
	refs := p.refs
	p.refs = nil
	for _, r := range refs {
		text, _ := p.text(r.place)
		key := referenceKey{r.base, text}
		if _, known := p.targets[key]; !known {
			target, err := p.findTarget(r, text)
			if err != nil {
				return err
			}
			p.targets[key] = target
		}
		target := p.targets[key]
		p.base = r.base // stored schemas of the drafts before 2019-09 depend on this
		if _, known := p.at[target]; !known && p.draft >= draft2019 {
			p.resource = p.resourceAround(target)
			p.base = p.resourceBases[p.resource]
		}
		p.nodes[r.from].ref = p.detach(target)
		if r.dynamic {
			p.noteDynamic(r.from, text, target)
		}
	}
	return nil
}

// noteDynamic notes a dynamic reference for bindDynamic. Unless it names the dynamic anchor of its
// first target, it is an ordinary reference.
func (p *parser) noteDynamic(from int32, text string, target int32) {
	name := recursiveAnchor
	if p.draft >= draft2020 {
		_, fragment, _ := strings.Cut(text, "#")
		name, _ = url.PathUnescape(fragment) // findTarget has parsed it
	}
	if name != "" && name == p.anchorNames[target] {
		p.dynamicRefs[from] = name
	}
}

// resourceAround returns the innermost resource that contains a place.
func (p *parser) resourceAround(place int32) int32 {
	resource := int32(0)
	for at := int32(0); at != place; {
		if p.resourceBases[at] != nil {
			resource = at
		}
		at++
		for p.tree.Nodes[at].Next <= place {
			at = p.tree.Nodes[at].Next
		}
	}
	return resource
}

// A referenceKey is all that the target of a reference depends on.
type referenceKey struct {
	base *url.URL
	text string
}

// findTarget returns the place of the schema that a reference names.
func (p *parser) findTarget(r reference, text string) (int32, error) {
	absolute, err := p.absoluteURL(r.place, r.base, text, "a $ref is malformed")
	if err != nil {
		return 0, err
	}
	document := withoutFragment(absolute)
	target, found := p.named[document]
	anchored, isAnchor := p.named[document+"#"+absolute.Fragment]
	switch fragment := absolute.Fragment; {
	case isAnchor && fragment != "" && fragment[0] != '/':
		target = anchored
	case !found:
		return 0, p.errorAt(r.place, "a $ref leaves the document, and nothing is fetched: put that schema into $defs")
	case fragment != "" && fragment[0] != '/':
		return 0, p.errorAt(r.place, "a $ref is neither a JSON pointer nor the id of a schema")
	default:
		path, err := jsonvalue.ParsePointer(fragment)
		if err != nil {
			return 0, p.errorAt(r.place, "a $ref is not a JSON pointer")
		}
		target, found = p.tree.Find(target, path)
		if !found {
			return 0, p.errorAt(r.place, "a $ref refers to nothing")
		}
	}
	if !p.isSchema(target) {
		return 0, p.errorAt(r.place, "a $ref refers to what is not a schema")
	}
	return target, nil
}

// absoluteURL resolves the id or the reference at a place. malformed is the reason if it is no URL.
func (p *parser) absoluteURL(place int32, base *url.URL, text, malformed string) (*url.URL, error) {
	if err := p.compiler.spend(urlMemory + urlByteMemory*int64(len(text)) + baseByteMemory*int64(len(base.String()))); err != nil {
		return nil, err
	}
	relative, err := url.Parse(text)
	if err != nil || p.draft >= draft6 && strings.Contains(text, `\`) { // the format uri-reference of the metaschema
		return nil, p.errorAt(place, malformed)
	}
	return base.ResolveReference(relative), nil
}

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
