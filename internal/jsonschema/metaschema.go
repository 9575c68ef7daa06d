package jsonschema

import (
	"bytes"
	"cmp"
	_ "embed"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/xeipuuv/gojsonschema"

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

// laterMetaschema describes 2019-09 and 2020-12. The definition "own" stands for one of the two.
//
//go:embed metaschema.json
var laterMetaschema []byte

func (d draft) metaschemaText() ([]byte, error) {
	if d >= draft2019 {
		return bytes.Replace(laterMetaschema, []byte("#/definitions/own"), []byte("#/definitions/"+d.String()), 1), nil
	}
	value, err := gojsonschema.NewReferenceLoader(d.url()).LoadJSON() // from its memory
	if err != nil {
		return nil, err
	}
	return json.Marshal(value)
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
