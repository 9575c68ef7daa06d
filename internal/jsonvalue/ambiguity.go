package jsonvalue

import "unicode/utf8"

// An Ambiguity is a value that parsers disagree about, or that many of them refuse.
type Ambiguity struct {
	Pointer string
	Reason  string
}

// Ambiguities returns the first ambiguities of a document, at most so many: repeated member
// names, halves of surrogate pairs, and numbers that overflow a float64. It stops
// early if the pointers get much longer than the document: each of them can repeat most of it.
func (t *Tree) Ambiguities(most int) (all []Ambiguity) {
	var scratch []byte
	room := 2<<10 + len(t.Doc) // for pointers, in bytes
	for i := int32(0); int(i) < len(t.Nodes) && len(all) < most && room > 0; i++ {
		n := &t.Nodes[i]
		reason := ""
		switch {
		case n.Shadowed:
			reason = "the member name is repeated"
		case n.NameEscaped && !utf8.Valid(t.Name(i, scratch)), n.Escaped && !utf8.Valid(t.Text(i, scratch)):
			reason = "it has half a surrogate pair"
		case n.Kind == Number && OverflowsFloat(t.Raw(i)):
			reason = "the number overflows a float64: send it as a string"
		}
		if reason != "" {
			pointer := t.Pointer(i)
			room -= len(pointer)
			all = append(all, Ambiguity{Pointer: pointer, Reason: reason})
		}
	}
	return all
}
