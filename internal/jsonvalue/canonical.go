package jsonvalue

import (
	"bytes"
	"strconv"
	"unicode/utf8"
)

// An Ambiguity is a value that the canonical form of RFC 8785 would change, so that parsers can
// read different values from it.
type Ambiguity struct {
	Pointer string
	Reason  string
}

// Ambiguities returns the first ambiguities of a document, at most so many: repeated member
// names, halves of surrogate pairs, and numbers that no float64 is written like. It stops early if
// the pointers get much longer than the document: each of them can repeat most of it.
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
		case n.Kind == Number && !isFloat(t.Raw(i)):
			reason = "parsers that use float64 read another number"
		}
		if reason != "" {
			pointer := t.Pointer(i)
			room -= len(pointer)
			all = append(all, Ambiguity{Pointer: pointer, Reason: reason})
		}
	}
	return all
}

// isFloat reports whether the shortest text of the nearest float64 is the same decimal number.
func isFloat(raw []byte) bool {
	const exactDigits = 15
	if len(raw) <= exactDigits && !bytes.ContainsAny(raw, "eE") {
		return true
	}
	f, err := strconv.ParseFloat(string(raw), 64)
	var given, shortest, nearest [32]byte
	return err == nil && bytes.Equal(AppendNumber(given[:0], raw), AppendNumber(nearest[:0], strconv.AppendFloat(shortest[:0], f, 'e', -1, 64)))
}
