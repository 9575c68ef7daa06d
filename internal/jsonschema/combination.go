package jsonschema

// combination checks the keywords that apply other schemas to the same value.
func (o *evaluation) combination(n *node) bool {
	for _, s := range n.allOf {
		if o.check(s, o.x) {
			return true
		}
	}
	if len(n.anyOf) > 0 && !o.matchesAny(n.anyOf) {
		if o.fail("anyOf", "must match one of %s", count(len(n.anyOf), "schema", "schemas")) || o.reportLikely(n.anyOf) {
			return true
		}
	}
	if len(n.oneOf) > 0 {
		matched := 0
		for _, s := range n.oneOf {
			if o.matches(s) {
				if matched++; matched > 1 {
					break
				}
			}
		}
		if matched != 1 {
			if o.fail("oneOf", "must match exactly one of %s", count(len(n.oneOf), "schema", "schemas")) ||
				matched == 0 && o.reportLikely(n.oneOf) {
				return true
			}
		}
	}
	if n.not != none && o.e.evaluate(n.not, instance{node: o.x.node, name: o.x.name}, nil) && // it leaves no marks
		o.fail("not", "must not match the schema under not") {
		return true
	}
	if n.condition != none && (n.then != none || n.otherwise != none || o.x.marks.isKept()) {
		next := n.otherwise
		if o.matches(n.condition) {
			next = n.then
		}
		return next != none && o.check(next, o.x)
	}
	return false
}

// matches reports whether the value matches a schema. It records no problems.
func (o *evaluation) matches(schema int32) bool { return o.e.evaluate(schema, o.x, nil) }

// matchesAny reports whether the value matches one of the schemas. If marks are kept, it tries all,
// because each match leaves some.
func (o *evaluation) matchesAny(schemas []int32) bool {
	matched := false
	for _, s := range schemas {
		if o.matches(s) {
			matched = true
			if !o.x.marks.isKept() {
				break
			}
		}
	}
	return matched
}

// reportLikely adds the problems of the alternative that the author of the document
// probably meant: the only alternative, or the only one that allows the value's type.
func (o *evaluation) reportLikely(alternatives []int32) bool {
	meant := none
	for _, s := range alternatives {
		n := followRefs(o.e.nodes, s)
		if types := o.e.nodes[n].types; o.e.nodes[n].never || types != 0 && !types.allows(o.e.kind(o.x), o.e.raw(o.x)) {
			continue
		}
		if meant != none {
			return false
		}
		meant = s
	}
	return meant != none && o.check(meant, o.x)
}
