package jsonvalue

import (
	"fmt"
	"strconv"
	"strings"
)

var escapePointer = strings.NewReplacer("~", "~0", "/", "~1")

// ParsePointer returns the names and indexes in a JSON pointer (RFC 6901). The empty
// pointer refers to the whole document and has none. If the pointer is malformed, the
// error is a [*PointerError].
func ParsePointer(p string) ([]string, error) {
	if p == "" {
		return []string{}, nil
	}
	if reason := PointerFault(p); reason != "" {
		return nil, &PointerError{Pointer: p, Reason: reason}
	}
	path := strings.Split(p[1:], "/")
	for i, token := range path {
		if strings.Contains(token, "~") {
			path[i] = strings.ReplaceAll(strings.ReplaceAll(token, "~1", "/"), "~0", "~")
		}
	}
	return path, nil
}

// PointerFault says why a text is not a JSON pointer, or returns "". It allocates nothing.
func PointerFault[S string | []byte](p S) string {
	if len(p) > 0 && p[0] != '/' {
		return "it does not begin with a slash"
	}
	for i := range len(p) {
		if p[i] == '~' && (i+1 == len(p) || p[i+1] != '0' && p[i+1] != '1') {
			return "a ~ is not followed by 0 or 1"
		}
	}
	return ""
}

// PropertyPath returns the path of a property that a definition names. The property is
// a JSON pointer if it begins with a slash, and otherwise the name of a member. If the
// pointer is malformed, the error is a [*PointerError].
func PropertyPath(property string) ([]string, error) {
	if strings.HasPrefix(property, "/") {
		return ParsePointer(property)
	}
	return []string{property}, nil
}

// AppendPointer appends one name or index to a JSON pointer.
func AppendPointer(pointer, token string) string {
	return pointer + "/" + escapePointer.Replace(token)
}

// arrayIndex parses an array index of RFC 6901: decimal, without leading zeros.
func arrayIndex(token string) (int, bool) {
	if token == "" || len(token) > 9 || token[0] == '0' && len(token) > 1 {
		return 0, false
	}
	n := 0
	for i := 0; i < len(token); i++ {
		if !digit(token[i]) {
			return 0, false
		}
		n = n*10 + int(token[i]-'0')
	}
	return n, true
}

// Pointer returns the JSON pointer of a node. Halves of surrogate pairs are replaced in it.
func (t *Tree) Pointer(node int32) string {
	var pointer strings.Builder
	for at := int32(0); at != node; {
		index, c := 0, at+1
		for t.Nodes[c].Next <= node {
			c = t.Nodes[c].Next
			index++
		}
		token := strconv.Itoa(index)
		if t.Nodes[at].Kind == Object {
			token = strings.ToValidUTF8(string(t.Name(c, nil)), "\uFFFD")
		}
		pointer.WriteString(AppendPointer("", token))
		at = c
	}
	return pointer.String()
}

// Find returns the node to which a JSON pointer leads from another one. path is what [ParsePointer] returns.
func (t *Tree) Find(from int32, path []string) (node int32, ok bool) {
	node = from
	for _, token := range path {
		switch t.Nodes[node].Kind {
		case Object:
			if node, ok = t.Member(node, token); !ok {
				return 0, false
			}
		case Array:
			index, ok := arrayIndex(token)
			if !ok || index >= int(t.Nodes[node].Size) {
				return 0, false
			}
			node++
			for range index {
				node = t.Nodes[node].Next
			}
		default:
			return 0, false
		}
	}
	return node, true
}

// PointerError says that a text is not a JSON pointer.
type PointerError struct {
	Pointer string
	Reason  string
}

func (e *PointerError) Error() string {
	return fmt.Sprintf("jsonvalue: %q is not a JSON pointer: %s", e.Pointer, e.Reason)
}

// Lookup returns the raw text of a value in a document. The path has the names of
// members and the decimal indexes of array elements. An empty path returns the whole
// document. Names are compared exactly, after unescaping as in [AppendText]. If an
// object has several members with the same name, the last one counts. The result is
// part of the document. Lookup allocates nothing.
//
// The document must have passed [Check]. Otherwise the result is undefined, but Lookup
// doesn't panic.
func Lookup(doc []byte, path ...string) (raw []byte, ok bool) {
	i := skipSpace(doc, 0)
	if i == len(doc) {
		return nil, false
	}
	raw = doc[i:skipValue(doc, i)]
	for _, token := range path {
		if raw, ok = child(raw, token); !ok {
			return nil, false
		}
	}
	return raw, true
}

// LookupMany is like [Lookup] for many paths, but reads the members of the document's
// top-level object only once. Values that don't exist are nil.
func LookupMany(doc []byte, paths [][]string) [][]byte {
	found := make([][]byte, len(paths))
	i := skipSpace(doc, 0)
	if i < len(doc) && doc[i] == '{' {
		for m := members(doc[i:]); m.next(); {
			for k, path := range paths {
				if len(path) > 0 && equalText(m.name, m.escaped, path[0]) {
					found[k] = m.value
				}
			}
		}
		for k, path := range paths {
			switch {
			case len(path) == 0:
				found[k], _ = Lookup(doc)
			case len(path) > 1 && found[k] != nil:
				found[k], _ = Lookup(found[k], path[1:]...)
			}
		}
		return found
	}
	for k, path := range paths {
		found[k], _ = Lookup(doc, path...)
	}
	return found
}

func child(raw []byte, token string) (value []byte, ok bool) {
	if len(raw) == 0 {
		return nil, false
	}
	switch raw[0] {
	case '{':
		for m := members(raw); m.next(); {
			if equalText(m.name, m.escaped, token) {
				value, ok = m.value, true
			}
		}
		return value, ok
	case '[':
		index, ok := arrayIndex(token)
		if !ok {
			return nil, false
		}
		i := 1
		for {
			i = skipSpace(raw, i)
			end := skipValue(raw, i)
			if end == i {
				return nil, false
			}
			if index == 0 {
				return raw[i:end], true
			}
			index--
			if i = skipSpace(raw, end); i >= len(raw) || raw[i] != ',' {
				return nil, false
			}
			i++
		}
	}
	return nil, false
}

// A memberScan iterates over the members of a valid object.
type memberScan struct {
	raw     []byte
	offset  int
	name    []byte
	escaped bool
	value   []byte
}

func members(object []byte) memberScan { return memberScan{raw: object, offset: 1} }

func (m *memberScan) next() bool {
	i := skipSpace(m.raw, m.offset)
	if i < len(m.raw) && m.raw[i] == ',' {
		i = skipSpace(m.raw, i+1)
	}
	if i >= len(m.raw) || m.raw[i] != '"' {
		return false
	}
	end, escaped, reason := scanString(m.raw, i)
	if reason != "" {
		return false
	}
	m.name, m.escaped = m.raw[i:end], escaped
	if i = skipSpace(m.raw, end); i >= len(m.raw) || m.raw[i] != ':' {
		return false
	}
	i = skipSpace(m.raw, i+1)
	end = skipValue(m.raw, i)
	if end == i {
		return false
	}
	m.value, m.offset = m.raw[i:end], end
	return true
}
