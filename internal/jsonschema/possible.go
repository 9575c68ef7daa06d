package jsonschema

import (
	"slices"
	"strconv"
)

// maxPathSteps bounds the work of [Schema.CanHave], since references can lead to one subschema in very many ways.
const maxPathSteps = 1 << 16

// CanHave reports whether a valid document may have a value at a path of names and indexes. It returns false only if
// that is certain. It ignores the keywords that rarely decide it, such as not, if and enum.
func (s *Schema) CanHave(path []string) bool {
	search := pathSearch{nodes: s.nodes, steps: maxPathSteps}
	return search.canHave(0, path)
}

// A pathSearch implements [Schema.CanHave]. Once its steps are spent, everything counts as possible.
type pathSearch struct {
	nodes   []*node
	steps   int
	matcher matcher
}

func (s *pathSearch) canHave(index int32, path []string) bool {
	if s.steps--; index == none || s.steps < 0 {
		return true
	}
	n := s.nodes[followRefs(s.nodes, index)]
	if n.never || len(path) == 0 {
		return !n.never
	}
	allows := func(part int32) bool { return s.canHave(part, path) }
	for _, part := range n.allOf {
		if !allows(part) {
			return false
		}
	}
	for _, alternatives := range [][]int32{n.anyOf, n.oneOf} {
		if len(alternatives) > 0 && !slices.ContainsFunc(alternatives, allows) {
			return false
		}
	}
	canBe := func(kind kinds) bool { return n.types == 0 || n.types&kind != 0 }
	return canBe(kindObject) && s.canHaveMember(n, path) || canBe(kindArray) && s.canHaveElement(n, path)
}

func (s *pathSearch) canHaveMember(n *node, path []string) bool {
	schemas := s.memberSchemas(n, path[0])
	if n.unevaluatedProperties != none && !s.canEvaluate(n, path[0]) {
		schemas = append(schemas, n.unevaluatedProperties)
	}
	return !slices.ContainsFunc(schemas, func(schema int32) bool { return !s.canHave(schema, path[1:]) })
}

// memberSchemas returns the subschemas of n that a member with this name must match.
func (s *pathSearch) memberSchemas(n *node, name string) (schemas []int32) {
	if i := slot(n, name); i != none && int(i) < len(n.properties) {
		schemas = append(schemas, n.properties[i])
	}
	for _, p := range n.patterns {
		if s.steps -= p.pattern.cost(len(name)); s.steps < 0 {
			return nil
		}
		if s.matcher.match(p.pattern, []byte(name)) {
			schemas = append(schemas, p.schema)
		}
	}
	if len(schemas) == 0 && n.additional != none {
		schemas = append(schemas, n.additional)
	}
	return schemas
}

// canEvaluate reports whether n, or a subschema for the same value, may take a member before the unevaluatedProperties
// of n gets it.
func (s *pathSearch) canEvaluate(n *node, name string) bool {
	s.steps--
	can := len(s.memberSchemas(n, name)) > 0 || s.steps < 0
	n.inPlace(func(index int32) {
		part := s.nodes[index]
		rest := part.unevaluatedProperties
		can = can || rest != none && !s.nodes[rest].never || s.canEvaluate(part, name)
	})
	return can
}

func (s *pathSearch) canHaveElement(n *node, path []string) bool {
	i, err := strconv.Atoi(path[0])
	switch {
	case err != nil, i < 0, n.maxItems >= 0 && i >= n.maxItems:
		return false
	case n.items != none:
		return s.canHave(n.items, path[1:])
	case i < len(n.tuple):
		return s.canHave(n.tuple[i], path[1:])
	}
	return len(n.tuple) == 0 || s.canHave(n.additionalItems, path[1:])
}
