package jsonschema

import (
	"net/url"
	"strings"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// A reference is a $ref that must be resolved.
type reference struct {
	from  int32 // the node of the schema with the $ref
	place int32 // the place of the $ref's value
	base  *url.URL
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
		p.base = r.base
		p.nodes[r.from].ref = p.detach(p.targets[key])
	}
	return nil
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
	switch fragment := absolute.Fragment; {
	case fragment != "" && fragment[0] != '/':
		target, found = p.named[document+"#"+fragment]
		if !found {
			return 0, p.errorAt(r.place, "a $ref is neither a JSON pointer nor the id of a schema")
		}
	case !found:
		return 0, p.errorAt(r.place, "a $ref leaves the document")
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
