package jsonvalue

import (
	"bytes"
	"fmt"
	"hash/maphash"
	"math"
	"slices"
	"unicode/utf8"

	"golang.org/x/text/cases"
)

// One function, [scan], reads all JSON documents. [Check] runs it only to validate a document. [Tree.Parse] also lets
// it record a [Node] for each value, with offsets into the document, so nothing is copied or decoded.

// MaxDepth is the JSON nesting depth that [Limits] allows by default. A scalar has depth 0, and an array of scalars
// depth 1.
const MaxDepth = 512

// ByteOrderMark is the character that some editors put at the start of a UTF-8 file. [Check] refuses it.
const ByteOrderMark = "\ufeff"

// Limits bounds the nesting depth and the number of values of a JSON document.
type Limits struct {
	Depth  int // maximum nesting of arrays and objects; 0 means [MaxDepth]
	Values int // maximum number of scalars, arrays and objects, at any depth; 0 means no limit
}

func (l Limits) depth() int {
	if l.Depth == 0 {
		return MaxDepth
	}
	return l.Depth
}

// Check checks that a document is exactly one JSON value in UTF-8 and within the
// limits. It accepts an escaped surrogate without its partner, as in "\ud800". It
// refuses a byte order mark.
//
// The error is a [*SyntaxError], a [*DepthError] or a [*ValuesError]. Invalid UTF-8 is
// reported before all other errors, which are reported in the order of the document.
func Check(doc []byte, limits Limits) error { return scan(doc, limits, nil) }

// The states of the JSON scanner, [scan]. Each says which token may come next.
const (
	wantValue      = iota
	wantFirstValue // after "[": expect a value, or the end of the array
	wantFirstName  // after "{": expect a member name, or the end of the object
	wantName
	wantSeparator // after a value: expect a comma, a closing bracket, or the end of the document
)

// scan checks that doc is valid JSON within limits. If tree is not nil, scan also adds a node to the tree for each
// value. It tracks the open brackets in a slice and does not recurse, so that a deeply nested document can't grow the
// goroutine's stack.
func scan(doc []byte, limits Limits, tree *Tree) error {
	if !utf8.Valid(doc) {
		return &SyntaxError{Offset: validPrefix(doc), Reason: "not UTF-8"}
	}
	if bytes.HasPrefix(doc, []byte(ByteOrderMark)) {
		return &SyntaxError{Reason: "a byte order mark"}
	}
	var (
		room   [64]byte
		open   = room[:0]
		want   = wantValue
		depth  = limits.depth()
		values = 0
	)
	for i := 0; ; {
		for i < len(doc) && space(doc[i]) {
			i++
		}
		if i == len(doc) {
			if want == wantSeparator && len(open) == 0 {
				return nil
			}
			return &SyntaxError{Offset: i, Reason: "unfinished document"}
		}
		b := doc[i]
		if want == wantSeparator {
			if len(open) == 0 {
				return &SyntaxError{Offset: i, Reason: "text behind the value"}
			}
			bracket := open[len(open)-1]
			switch {
			case b == ',' && bracket == '{':
				want = wantName
			case b == ',':
				want = wantValue
			case b == bracket+2: // in ASCII, a closing bracket is its opening bracket plus 2
				open = open[:len(open)-1]
				if tree != nil {
					tree.close(i + 1)
				}
			default:
				return &SyntaxError{Offset: i, Reason: "no comma and no closing bracket behind a value"}
			}
			i++
			continue
		}
		if want == wantFirstName || want == wantName {
			if b == '}' && want == wantFirstName {
				want = wantSeparator
				continue
			}
			if b != '"' {
				return &SyntaxError{Offset: i, Reason: "no member name"}
			}
			end, escaped, reason := scanString(doc, i)
			if reason != "" {
				return &SyntaxError{Offset: end, Reason: reason}
			}
			if tree != nil {
				tree.name(i, end, escaped)
			}
			if i = skipSpace(doc, end); i == len(doc) || doc[i] != ':' {
				return &SyntaxError{Offset: i, Reason: "no colon behind a member name"}
			}
			i++
			want = wantValue
			continue
		}
		if b == ']' && want == wantFirstValue {
			want = wantSeparator
			continue
		}
		if values++; limits.Values > 0 && values > limits.Values {
			return &ValuesError{Offset: i, Limit: limits.Values}
		}
		start, kind, escaped := i, Null, false
		switch b {
		case '{', '[':
			if len(open) >= depth {
				return &DepthError{Offset: i, Limit: depth}
			}
			open = append(open, b)
			i++
			if b == '{' {
				kind, want = Object, wantFirstName
			} else {
				kind, want = Array, wantFirstValue
			}
			if tree != nil {
				tree.open(start, kind)
			}
			continue
		case '"':
			end, esc, reason := scanString(doc, i)
			if reason != "" {
				return &SyntaxError{Offset: end, Reason: reason}
			}
			i, kind, escaped = end, String, esc
		case 't', 'f', 'n':
			var literal string
			switch b {
			case 't':
				kind, literal = Bool, "true"
			case 'f':
				kind, literal = Bool, "false"
			default:
				literal = "null"
			}
			if !bytes.HasPrefix(doc[i:], []byte(literal)) {
				return &SyntaxError{Offset: i, Reason: "no value"}
			}
			i += len(literal)
		default:
			if b != '-' && !digit(b) {
				return &SyntaxError{Offset: i, Reason: "no value"}
			}
			end, reason := scanNumber(doc, i)
			if reason != "" {
				return &SyntaxError{Offset: end, Reason: reason}
			}
			i, kind = end, Number
		}
		if tree != nil {
			tree.scalar(start, i, kind, escaped)
		}
		want = wantSeparator
	}
}

// validPrefix returns the length in bytes of the longest prefix of doc that is valid UTF-8.
func validPrefix(doc []byte) int {
	for i := 0; i < len(doc); {
		r, n := utf8.DecodeRune(doc[i:])
		if r == utf8.RuneError && n == 1 {
			return i
		}
		i += n
	}
	return len(doc)
}

// plain is true for each byte that needs no escape in a JSON string. That includes all bytes from 0x80 on, because
// [scan] has already checked that the whole document is UTF-8.
var plain = func() (t [256]bool) {
	for b := 0x20; b < len(t); b++ {
		t[b] = b != '"' && b != '\\'
	}
	return t
}()

func space(b byte) bool { return b == ' ' || b == '\n' || b == '\t' || b == '\r' }

func digit(b byte) bool { return '0' <= b && b <= '9' }

func skipSpace(doc []byte, i int) int {
	for i < len(doc) && space(doc[i]) {
		i++
	}
	return i
}

// scanString reads the string whose opening quote is at offset i. It returns the offset after the closing quote, and
// whether the string has escapes. If the string is invalid, reason says why, and end is the offset of the fault.
func scanString(doc []byte, i int) (end int, escaped bool, reason string) {
	i++
	for {
		for i < len(doc) && plain[doc[i]] {
			i++
		}
		if i == len(doc) {
			return i, escaped, "unfinished string"
		}
		switch doc[i] {
		case '"':
			return i + 1, escaped, ""
		case '\\':
			escaped = true
			if i+1 == len(doc) {
				return i + 1, escaped, "unfinished string"
			}
			switch doc[i+1] {
			case '"', '\\', '/', 'b', 'f', 'n', 'r', 't':
				i += 2
			case 'u':
				for k := i + 2; k < i+6; k++ {
					if k >= len(doc) {
						return len(doc), escaped, "unfinished string"
					}
					if _, ok := hexDigit(doc[k]); !ok {
						return k, escaped, "no hexadecimal digit in an escape"
					}
				}
				i += 6
			default:
				return i + 1, escaped, "unknown escape"
			}
		default:
			return i, escaped, "control character in a string"
		}
	}
}

// scanNumber returns the offset after the number that begins at offset i. If the number is invalid, reason says why,
// and end is the offset of the fault.
func scanNumber(doc []byte, i int) (end int, reason string) {
	if i < len(doc) && doc[i] == '-' {
		i++
	}
	switch {
	case i == len(doc):
		return i, "unfinished number"
	case doc[i] == '0':
		i++
	case digit(doc[i]):
		i = skipDigits(doc, i)
	default:
		return i, "no digit in a number"
	}
	if i < len(doc) && doc[i] == '.' {
		first := i + 1
		if i = skipDigits(doc, first); i == first {
			return i, "no digit behind the decimal point"
		}
	}
	if i < len(doc) && (doc[i] == 'e' || doc[i] == 'E') {
		first := i + 1
		if first < len(doc) && (doc[first] == '+' || doc[first] == '-') {
			first++
		}
		if i = skipDigits(doc, first); i == first {
			return i, "no digit in an exponent"
		}
	}
	return i, ""
}

func skipDigits(doc []byte, i int) int {
	for i < len(doc) && digit(doc[i]) {
		i++
	}
	return i
}

// skipValue returns the offset after the JSON value that begins at offset i. In an invalid document the result is
// undefined, but never greater than len(doc).
func skipValue(doc []byte, i int) int {
	if i >= len(doc) {
		return len(doc)
	}
	switch doc[i] {
	case '"':
		end, _, _ := scanString(doc, i)
		return end
	case '{', '[':
		depth := 0
		for i < len(doc) {
			switch doc[i] {
			case '"':
				i, _, _ = scanString(doc, i)
				continue
			case '{', '[':
				depth++
			case '}', ']':
				if depth--; depth == 0 {
					return i + 1
				}
			}
			i++
		}
		return len(doc)
	default:
		for i < len(doc) && !space(doc[i]) && doc[i] != ',' && doc[i] != '}' && doc[i] != ']' {
			i++
		}
		return i
	}
}

// A Kind is the type of a JSON value.
type Kind uint8

// The six types of JSON values.
const (
	Null Kind = iota
	Bool
	Number
	String
	Array
	Object
)

// A Node is one JSON value in a [Tree]. Its positions are byte offsets into the tree's document.
type Node struct {
	Start, End         int32 // the byte range of the value's JSON text in the document
	NameStart, NameEnd int32 // the byte range of the member's quoted name; both 0 unless in an object
	Next               int32 // the index of the first node after this one and its descendants
	Size               int32 // the number of array elements, or of object members with distinct names
	Kind               Kind
	Escaped            bool // whether the value is a string with backslash escapes
	NameEscaped        bool
	Shadowed           bool // whether a later member of the same object has this name, and so overrides this one
}

// A Tree is a parsed JSON document, with one [Node] for each value. The nodes are in document order, and the root is
// the first one. The first child of node i is i+1, the next one is Nodes[i+1].Next, and so on, up to Nodes[i].Next.
//
// You can reuse a tree for other documents. Then it allocates only if a document needs
// more memory than those before. It is not safe for concurrent use.
type Tree struct {
	Doc   []byte
	Nodes []Node

	stack   []int32 // the node indexes of the arrays and objects whose closing bracket has not been read yet
	pending Node    // holds the name of an object member until the parser has read the member's value
	table   []int32 // a hash table of node indexes, with which [Tree.shadow] finds repeated member names
	names   [2][]byte

	// Buffers that [Tree.AppendIdentity] reuses between calls when it writes the canonical encoding of a value.
	members   []member     // a stack of the members of the nested JSON objects that are being encoded
	unescaped []byte       // holds the decoded text of member names with escapes while their object is encoded
	caser     *cases.Caser // folds the case of strings for comparison; nil until it is first needed
	folded    []byte
}

var seed = maphash.MakeSeed()

// Parse validates a JSON document as [Check] does, and fills the tree with one node for each value. The tree keeps a
// reference to the document until the next Parse.
func (t *Tree) Parse(doc []byte, limits Limits) error {
	t.Doc, t.Nodes, t.stack, t.pending = doc, t.Nodes[:0], t.stack[:0], Node{}
	if len(doc) > math.MaxInt32 {
		return &SyntaxError{Offset: math.MaxInt32, Reason: "document larger than 2 GiB"}
	}
	return scan(doc, limits, t)
}

// Raw returns the JSON text of the value at index node, unchanged from the document.
func (t *Tree) Raw(node int32) []byte { return t.Doc[t.Nodes[node].Start:t.Nodes[node].End] }

// Text returns the unescaped text of the JSON string at index node, as [AppendText] does. If the string has no escapes,
// the result is part of the document. Otherwise the text is written to scratch, which is overwritten.
func (t *Tree) Text(node int32, scratch []byte) []byte {
	n := &t.Nodes[node]
	return text(t.Doc[n.Start:n.End], n.Escaped, scratch)
}

// Name returns the unescaped name of the object member at index node. If the name has escapes, the result is written to
// scratch, which is overwritten. Otherwise it is part of the document.
func (t *Tree) Name(node int32, scratch []byte) []byte {
	n := &t.Nodes[node]
	return text(t.Doc[n.NameStart:n.NameEnd], n.NameEscaped, scratch)
}

// Named reports whether the unescaped name of an object's member equals name.
func (t *Tree) Named(node int32, name string) bool {
	n := &t.Nodes[node]
	return equalText(t.Doc[n.NameStart:n.NameEnd], n.NameEscaped, name)
}

// Member returns the node index of the member with the given name in the JSON object at index object. If several
// members have that name, it returns the last one.
func (t *Tree) Member(object int32, name string) (node int32, ok bool) {
	if t.Nodes[object].Kind != Object {
		return 0, false
	}
	end := t.Nodes[object].Next
	for c := object + 1; c < end; c = t.Nodes[c].Next {
		if !t.Nodes[c].Shadowed && t.Named(c, name) {
			return c, true
		}
	}
	return 0, false
}

func text(quoted []byte, escaped bool, scratch []byte) []byte {
	if escaped {
		return AppendText(scratch[:0], quoted)
	}
	if len(quoted) < 2 {
		return nil
	}
	return quoted[1 : len(quoted)-1]
}

func (t *Tree) name(start, end int, escaped bool) {
	t.pending.NameStart, t.pending.NameEnd, t.pending.NameEscaped = int32(start), int32(end), escaped
}

// fewNodes is the number of parsed JSON values up to which Tree.Nodes grows by plain append. After that, the slice is
// allocated once at its estimated final size, because repeated appends would allocate five times as much memory.
const fewNodes = 32

// maxValues returns an upper bound for the number of JSON values in rest, the unparsed remainder of a valid document.
func maxValues(rest []byte) int {
	separators := bytes.Count(rest, []byte(",")) + bytes.Count(rest, []byte("[")) + bytes.Count(rest, []byte("{"))
	return 1 + min(separators, len(rest)/2)
}

func (t *Tree) add(n Node) int32 {
	n.NameStart, n.NameEnd, n.NameEscaped = t.pending.NameStart, t.pending.NameEnd, t.pending.NameEscaped
	t.pending = Node{}
	if len(t.stack) > 0 {
		t.Nodes[t.stack[len(t.stack)-1]].Size++
	}
	if len(t.Nodes) == cap(t.Nodes) && len(t.Nodes) >= fewNodes {
		t.Nodes = slices.Grow(t.Nodes, maxValues(t.Doc[n.Start:]))
	}
	t.Nodes = append(t.Nodes, n)
	return int32(len(t.Nodes) - 1)
}

func (t *Tree) scalar(start, end int, kind Kind, escaped bool) {
	t.add(Node{Start: int32(start), End: int32(end), Next: int32(len(t.Nodes) + 1), Kind: kind, Escaped: escaped})
}

func (t *Tree) open(start int, kind Kind) {
	t.stack = append(t.stack, t.add(Node{Start: int32(start), Kind: kind}))
}

func (t *Tree) close(end int) {
	i := t.stack[len(t.stack)-1]
	t.stack = t.stack[:len(t.stack)-1]
	n := &t.Nodes[i]
	n.End, n.Next = int32(end), int32(len(t.Nodes))
	if n.Kind == Object && n.Size > 1 {
		t.shadow(i)
	}
}

// smallObject is the number of members up to which [Tree.shadow] finds repeated names in a JSON object by comparing all
// pairs of names. For so few members, that is faster than a hash table.
const smallObject = 12

// shadow sets Shadowed on each member of an object that has the same name as a later member, and subtracts those
// members from the object's Size.
func (t *Tree) shadow(object int32) {
	first, end := object+1, t.Nodes[object].Next
	shadowed := int32(0)
	if t.Nodes[object].Size <= smallObject {
		for c := first; c < end; c = t.Nodes[c].Next {
			for d := t.Nodes[c].Next; d < end; d = t.Nodes[d].Next {
				if t.sameName(c, d) {
					t.Nodes[c].Shadowed = true
					shadowed++
					break
				}
			}
		}
		t.Nodes[object].Size -= shadowed
		return
	}
	size := 16
	for size < 2*int(t.Nodes[object].Size) {
		size *= 2
	}
	if cap(t.table) < size {
		t.table = make([]int32, size)
	}
	table := t.table[:size]
	clear(table) // 0 marks an empty hash table entry: node 0 is the root, which is never an object member
	for c := first; c < end; c = t.Nodes[c].Next {
		name := t.Name(c, t.names[0])
		if t.Nodes[c].NameEscaped {
			// Unescaping the member's name may have reallocated the scratch buffer. Keep the new buffer for reuse.
			t.names[0] = name
		}
		slot := int(maphash.Bytes(seed, name) & uint64(size-1))
		for table[slot] != 0 && !t.sameName(table[slot], c) {
			slot = (slot + 1) & (size - 1)
		}
		if table[slot] != 0 {
			t.Nodes[table[slot]].Shadowed = true
			shadowed++
		}
		table[slot] = c
	}
	t.Nodes[object].Size -= shadowed
}

func (t *Tree) sameName(a, b int32) bool {
	x, y := &t.Nodes[a], &t.Nodes[b]
	if !x.NameEscaped && !y.NameEscaped {
		return bytes.Equal(t.Doc[x.NameStart:x.NameEnd], t.Doc[y.NameStart:y.NameEnd])
	}
	t.names[0] = AppendText(t.names[0][:0], t.Doc[x.NameStart:x.NameEnd])
	t.names[1] = AppendText(t.names[1][:0], t.Doc[y.NameStart:y.NameEnd])
	return bytes.Equal(t.names[0], t.names[1])
}

// SyntaxError says that a text is not JSON, or not valid UTF-8.
type SyntaxError struct {
	Offset int // the position of the first invalid byte
	Reason string
}

func (e *SyntaxError) Error() string {
	return fmt.Sprintf("jsonvalue: offset %d: %s", e.Offset, e.Reason)
}

// DepthError says that the arrays and objects of a JSON document are nested more deeply than [Limits].Depth allows.
type DepthError struct {
	Offset int // the position of the first bracket that exceeds the limit
	Limit  int
}

func (e *DepthError) Error() string {
	return fmt.Sprintf("jsonvalue: offset %d: nested deeper than %d levels", e.Offset, e.Limit)
}

// ValuesError says that a JSON document has more values than [Limits].Values allows.
type ValuesError struct {
	Offset int // the position of the first value that exceeds the limit
	Limit  int
}

func (e *ValuesError) Error() string {
	return fmt.Sprintf("jsonvalue: offset %d: more than %d values", e.Offset, e.Limit)
}
