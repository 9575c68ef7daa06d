package trigger

import (
	"net/url"
	"strings"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// Where a schema has other schemas.
var (
	schemaKeywords = []string{ // a schema, or a list of schemas
		"additionalProperties", "items", "contains", "allOf", "anyOf", "oneOf", "not", "if", "then", "else", "propertyNames", "additionalItems", "prefixItems",
		"unevaluatedProperties", "unevaluatedItems", "contentSchema",
	}
	mapKeywords = []string{ // schemas by name
		"properties", "patternProperties", "dependencies", "dependentSchemas", "definitions", "$defs",
	}
	referenceKeywords = []string{"$ref", "$dynamicRef", "$recursiveRef"}
)

// findCompliance returns the JSON pointer of a keyword "compliance" that is not null, in any schema of
// the document. places are the schemas that its draft knows. Those in keywords of other drafts are found
// here.
func findCompliance(schema []byte, places []int32) (pointer string, found bool) {
	var tree jsonvalue.Tree
	if tree.Parse(schema, jsonvalue.Limits{}) != nil {
		return "", false
	}
	w := complianceWalk{tree: &tree, seen: make([]bool, len(tree.Nodes))}
	for _, place := range places {
		w.add(place)
	}
	for len(w.open) > 0 {
		node := w.open[len(w.open)-1]
		w.open = w.open[:len(w.open)-1]
		if keyword, ok := tree.Member(node, "compliance"); ok && tree.Nodes[keyword].Kind != jsonvalue.Null {
			return tree.Pointer(keyword), true
		}
		for _, name := range schemaKeywords {
			if child, ok := tree.Member(node, name); ok {
				w.add(child)
				if tree.Nodes[child].Kind == jsonvalue.Array {
					w.addChildren(child)
				}
			}
		}
		for _, name := range mapKeywords {
			if child, ok := tree.Member(node, name); ok {
				w.addChildren(child)
			}
		}
		for _, name := range referenceKeywords {
			w.follow(node, name)
		}
	}
	return "", false
}

type complianceWalk struct {
	tree *jsonvalue.Tree
	open []int32 // schemas that are still to be looked at
	seen []bool  // by node
}

// add adds a schema. Other values are left out.
func (w *complianceWalk) add(node int32) {
	if w.tree.Nodes[node].Kind != jsonvalue.Object || w.seen[node] {
		return
	}
	w.seen[node] = true
	w.open = append(w.open, node)
}

func (w *complianceWalk) addChildren(node int32) {
	for c := node + 1; c < w.tree.Nodes[node].Next; c = w.tree.Nodes[c].Next {
		w.add(c)
	}
}

// follow adds the schema that a reference names with a JSON pointer, wherever that stands.
func (w *complianceWalk) follow(node int32, keyword string) {
	ref, ok := w.tree.Member(node, keyword)
	if !ok || w.tree.Nodes[ref].Kind != jsonvalue.String {
		return
	}
	_, fragment, _ := strings.Cut(string(w.tree.Text(ref, nil)), "#")
	fragment, err := url.PathUnescape(fragment)
	path, pathErr := jsonvalue.ParsePointer(fragment)
	if err != nil || pathErr != nil {
		return
	}
	if target, ok := w.tree.Find(0, path); ok {
		w.add(target)
	}
}
