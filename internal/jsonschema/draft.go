package jsonschema

import (
	"bytes"
	"cmp"
	"embed"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// A draft is a version of JSON Schema. A later one is greater.
type draft int16

const (
	draft4    draft = 4
	draft6    draft = 6
	draft7    draft = 7
	draft2019 draft = 2019
	draft2020 draft = 2020

	// defaultDraft is the draft of a schema without $schema. Stored schemas depend on it.
	defaultDraft = draft7
)

// draftOf returns the draft that a $schema names. The URL is only compared, never
// fetched.
func draftOf(name string) (draft, bool) {
	name = strings.TrimSuffix(name, "#")
	if rest, ok := strings.CutPrefix(name, "https:"); ok {
		name = "http:" + rest
	}
	for _, d := range []draft{draft4, draft6, draft7, draft2019, draft2020} {
		if name == d.url() {
			return d, true
		}
	}
	return 0, false
}

func (d draft) String() string {
	switch d {
	case draft2019:
		return "2019-09"
	case draft2020:
		return "2020-12"
	default:
		return strconv.Itoa(int(d))
	}
}

func (d draft) url() string {
	if d >= draft2019 {
		return "http://json-schema.org/draft/" + d.String() + "/schema"
	}
	return "http://json-schema.org/draft-0" + d.String() + "/schema"
}

// idKeyword returns the keyword that sets the base URL of references.
func (d draft) idKeyword() string {
	if d == draft4 {
		return "id"
	}
	return "$id"
}

// dynamicKeyword returns the keyword of references whose target depends on the path to them.
// Drafts before 2019-09 have none.
func (d draft) dynamicKeyword() string {
	if d == draft2019 {
		return "$recursiveRef"
	}
	return "$dynamicRef"
}

// A span is the drafts from first to last.
type span struct{ first, last draft }

func since(first draft) span { return span{first, draft2020} }

// assertions are the keywords that can refuse a document, with the drafts in which they do.
var assertions = map[string]span{
	"$ref":                 since(draft4),
	"additionalProperties": since(draft4),
	"allOf":                since(draft4),
	"anyOf":                since(draft4),
	"dependencies":         since(draft4), // 2019-09 has replaced it, and allows to keep it
	"enum":                 since(draft4),
	"exclusiveMaximum":     since(draft4),
	"exclusiveMinimum":     since(draft4),
	"items":                since(draft4),
	"maxItems":             since(draft4),
	"maxLength":            since(draft4),
	"maxProperties":        since(draft4),
	"maximum":              since(draft4),
	"minItems":             since(draft4),
	"minLength":            since(draft4),
	"minProperties":        since(draft4),
	"minimum":              since(draft4),
	"multipleOf":           since(draft4),
	"not":                  since(draft4),
	"oneOf":                since(draft4),
	"pattern":              since(draft4),
	"patternProperties":    since(draft4),
	"properties":           since(draft4),
	"required":             since(draft4),
	"type":                 since(draft4),
	"uniqueItems":          since(draft4),

	"const":         since(draft6),
	"contains":      since(draft6),
	"propertyNames": since(draft6),

	"else": since(draft7),
	"if":   since(draft7),
	"then": since(draft7),

	"dependentRequired":     since(draft2019),
	"dependentSchemas":      since(draft2019),
	"maxContains":           since(draft2019),
	"minContains":           since(draft2019),
	"unevaluatedItems":      since(draft2019),
	"unevaluatedProperties": since(draft2019),

	"$dynamicRef": since(draft2020),
	"prefixItems": since(draft2020),

	"$recursiveRef":   {draft2019, draft2019},
	"additionalItems": {draft4, draft2019},
	"format":          {draft4, draft7}, // later drafts forbid to check it by default
}

// asserts reports whether a keyword can refuse a document in the draft.
func (d draft) asserts(keyword string) bool {
	drafts, known := assertions[keyword]
	return known && drafts.first <= d && d <= drafts.last
}

// isDescriptive reports whether a keyword only describes, names or holds schemas, so that nobody
// expects it to refuse a document.
func isDescriptive(keyword string) bool {
	switch keyword {
	case "$schema", "$vocabulary", "$id", "id", "$anchor", "$dynamicAnchor", "$recursiveAnchor", "$defs", "definitions",
		"$comment", "title", "description", "default", "examples", "deprecated", "readOnly", "writeOnly":
		return true
	default:
		return strings.HasPrefix(keyword, "x-")
	}
}

// An Unchecked is a keyword or a format that a schema has, and that refuses no document.
type Unchecked struct {
	Keyword string
	Format  string // if the keyword is "format"
	Reason  string
	Pointer string // of its first use; empty if the pointers before it are very long
	Uses    int
}

func (u Unchecked) String() string {
	text := fmt.Sprintf("%.80s", u.Keyword)
	if u.Format != "" {
		text += fmt.Sprintf(" %.80s", u.Format)
	}
	if u.Pointer != "" {
		text += fmt.Sprintf(" at %.200s", u.Pointer)
	}
	if u.Uses > 1 {
		text += fmt.Sprintf(" and %d more", u.Uses-1)
	}
	return text + " (" + u.Reason + ")"
}

// Unchecked returns each keyword and format that is not checked, once for each reason. It leaves out
// those that only describe, such as title, and extensions that begin with x-. The schemas of a [Compiler]
// share a limit of results; unlisted counts the uses that are beyond it.
func (s *Source) Unchecked() (all []Unchecked, unlisted int) {
	p := s.parser
	indexes := map[Unchecked]int{}
	pointerBytes := 4<<10 + len(p.tree.Doc) // a pointer can be as long as the schema
	for _, n := range p.parsed {
		for c := range p.children(n.place) {
			u := Unchecked{Keyword: string(p.tree.Name(c, nil))}
			u.Reason = p.whyUnchecked(n, u.Keyword)
			if u.Reason == "" {
				continue
			}
			if u.Keyword == "format" {
				u.Format, _ = p.text(c)
			}
			if _, known := indexes[u]; !known {
				if p.compiler.listed == maxListed {
					unlisted++
					continue
				}
				p.compiler.listed++
				indexes[u] = len(all)
				all = append(all, u)
			}
			first := &all[indexes[u]]
			first.Uses++
			if first.Uses == 1 && pointerBytes > 0 && len(all) <= maxPointers {
				first.Pointer = p.tree.Pointer(c)
				pointerBytes -= len(first.Pointer)
			}
		}
	}
	return all, unlisted
}

// Limits of the results of Unchecked.
const (
	maxListed   = 10_000 // of a Compiler
	maxPointers = 100    // of a schema: finding a pointer reads much of it
)

// whyUnchecked returns "" if a keyword of a node is checked, or only describes.
func (p *parser) whyUnchecked(n *node, keyword string) string {
	drafts, known := assertions[keyword]
	switch {
	case isDescriptive(keyword) || keyword == "$ref":
		return ""
	case keyword == "compliance":
		return "it encrypts nothing: give events with personal data a Subject"
	case keyword == "contentEncoding" || keyword == "contentMediaType" || keyword == "contentSchema":
		return "the content of strings is not decoded"
	case !known:
		return "unknown keyword"
	case p.draft < drafts.first:
		return "the schema is read as draft " + p.draft.String() + ": name " + drafts.first.String() + " in $schema"
	case keyword == "format" && p.draft > drafts.last:
		return "draft " + p.draft.String() + " checks no formats: use a pattern"
	case p.draft > drafts.last:
		return "not in draft " + p.draft.String()
	case p.hasRef[n.place]:
		return "draft " + p.draft.String() + " ignores keywords next to $ref"
	case keyword == "format" && n.format == "":
		return "no check for this format: use a pattern"
	default:
		return p.missingPartner(n, keyword)
	}
}

// missingPartner returns a reason if a keyword has no effect without another one that is missing.
func (p *parser) missingPartner(n *node, keyword string) string {
	switch keyword {
	case "then", "else":
		if n.condition == none {
			return "there is no if"
		}
	case "minContains", "maxContains":
		if n.contains == none {
			return "there is no contains"
		}
	case "additionalItems":
		items, ok := p.tree.Member(n.place, "items")
		if !ok || p.tree.Nodes[items].Kind != jsonvalue.Array {
			return "items is not an array"
		}
	}
	return ""
}

// metaschemas has the compiled metaschemas. Each is compiled when it is first needed.
// Nothing is fetched.
var metaschemas = map[draft]func() (*Schema, error){
	draft4:    sync.OnceValues(draft4.metaschema),
	draft6:    sync.OnceValues(draft6.metaschema),
	draft7:    sync.OnceValues(draft7.metaschema),
	draft2019: sync.OnceValues(draft2019.metaschema),
	draft2020: sync.OnceValues(draft2020.metaschema),
}

// metaschemaFiles has the metaschemas of json-schema.org for drafts 4, 6 and 7, as gojsonschema 1.2.0 has them. They decide which
// stored schemas compile, so they never change. later.json describes 2019-09 and 2020-12: its definition "own" stands for one of the two.
//
//go:embed metaschemas
var metaschemaFiles embed.FS

func (d draft) metaschemaText() ([]byte, error) {
	if d < draft2019 {
		return metaschemaFiles.ReadFile("metaschemas/draft" + d.String() + ".json")
	}
	text, err := metaschemaFiles.ReadFile("metaschemas/later.json")
	return bytes.Replace(text, []byte("#/definitions/own"), []byte("#/definitions/"+d.String()), 1), err
}

// metaschema returns the draft's metaschema without its recursion: of a subschema it checks only
// the type. The parser knows all subschemas, so each is checked once, however deep it is.
func (d draft) metaschema() (*Schema, error) {
	text, err := d.metaschemaText()
	if err != nil {
		return nil, err
	}
	meta, err := NewCompiler(len(text)).compile(text)
	if err != nil {
		return nil, err
	}
	for _, n := range meta.nodes {
		if n.ref == 0 {
			n.ref = none
			n.types = meta.nodes[0].types
		}
	}
	return &Schema{nodes: meta.nodes}, nil
}

// checkMetaschema returns an error for the first schema that doesn't match the metaschema of its
// draft.
func (p *parser) checkMetaschema() error {
	meta, err := metaschemas[p.draft]()
	if err != nil {
		return &SchemaError{Reason: "the metaschema does not compile", Err: err}
	}
	e := &evaluator{nodes: meta.nodes, tree: *p.tree}
	root := meta.nodes[0]
	definitions := root.properties[slot(root, "definitions")]
	for _, n := range p.nodes {
		found := findings{maxProblems: 10, maxBytes: maxFindingBytes}
		e.steps = MaxSteps // no schema is large enough to use them up
		switch {
		case p.hasRef[n.place]: // the other keywords next to a $ref are ignored
			if place, ok := p.tree.Member(n.place, "definitions"); ok {
				e.evaluate(definitions, instance{node: place}, &found)
			}
		case p.tree.Nodes[n.place].Kind == jsonvalue.Object || p.detached[n.place]:
			e.evaluate(0, instance{node: n.place}, &found)
		}
		if len(found.problems) > 0 {
			problem := slices.MaxFunc(found.problems, func(a, b Problem) int { return cmp.Compare(precision(a), precision(b)) })
			return &SchemaError{Pointer: problem.Pointer, Reason: fmt.Sprintf("not a schema of draft %s: it %s", p.draft, problem.Message)}
		}
	}
	return nil
}

// precision ranks problems by their use for the schema's author: deeper ones first, and an anyOf last.
func precision(p Problem) int {
	rank := 2 * strings.Count(p.Pointer, "/")
	if p.Keyword != "anyOf" {
		rank++
	}
	return rank
}
