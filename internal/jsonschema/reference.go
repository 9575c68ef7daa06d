package jsonschema

import (
	"net/url"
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
