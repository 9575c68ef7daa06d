package jsonschema

import (
	"bytes"
	"cmp"
	"embed"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/countersign/countersign/internal/jsonvalue"
)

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
