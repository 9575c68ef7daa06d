package jsonvalue

import (
	"bytes"
	"hash/maphash"
	"math"
	"slices"

	"golang.org/x/text/cases"
)

// A Kind is the type of a JSON value.
type Kind uint8

// The kinds of a value.
const (
	Null Kind = iota
	Bool
	Number
	String
	Array
	Object
)

// A Node is a value in a [Tree]. The offsets are those in the document.
type Node struct {
	Start, End         int32 // the value's raw text
	NameStart, NameEnd int32 // the member name, with its quotes; both 0 if there is none
	Next               int32 // the index of the first node after this one and its descendants
	Size               int32 // the number of elements or members, without Shadowed ones
	Kind               Kind
	Escaped            bool // whether a string has escapes
	NameEscaped        bool
	Shadowed           bool // whether a later member of the object has the same name
}

// A Tree is the structure of a document. The nodes are in document order, and the root
// is the first one. The first child of node i is i+1, the next one is Nodes[i+1].Next,
// and so on, up to Nodes[i].Next.
//
// You can reuse a tree for other documents. Then it allocates only if a document needs
// more memory than those before. It is not safe for concurrent use.
type Tree struct {
	Doc   []byte
	Nodes []Node

	stack   []int32 // the open arrays and objects
	pending Node    // carries the member name to the value that follows
	table   []int32 // a hash table of the members of one object
	names   [2][]byte

	// The memory of AppendIdentity.
	members   []member     // a stack of the members of the open objects
	unescaped []byte       // a stack of their names that have escapes
	caser     *cases.Caser // nil until a string is folded
	folded    []byte
}

var seed = maphash.MakeSeed()

// Parse checks a document as [Check] does, and fills the tree with its nodes. The tree
// keeps a reference to the document until the next Parse.
func (t *Tree) Parse(doc []byte, limits Limits) error {
	t.Doc, t.Nodes, t.stack, t.pending = doc, t.Nodes[:0], t.stack[:0], Node{}
	if len(doc) > math.MaxInt32 {
		return &SyntaxError{Offset: math.MaxInt32, Reason: "document larger than 2 GiB"}
	}
	return scan(doc, limits, t)
}

// Raw returns the text of a node, unchanged from the document.
func (t *Tree) Raw(node int32) []byte { return t.Doc[t.Nodes[node].Start:t.Nodes[node].End] }

// Text returns the unescaped text of a string, as [AppendText] does. If the string has
// no escapes, the result is part of the document. Otherwise the text is written to
// scratch, which is overwritten.
func (t *Tree) Text(node int32, scratch []byte) []byte {
	n := &t.Nodes[node]
	return text(t.Doc[n.Start:n.End], n.Escaped, scratch)
}

// Name returns the unescaped name of a member, as Text does.
func (t *Tree) Name(node int32, scratch []byte) []byte {
	n := &t.Nodes[node]
	return text(t.Doc[n.NameStart:n.NameEnd], n.NameEscaped, scratch)
}

// Named reports whether a member has the name.
func (t *Tree) Named(node int32, name string) bool {
	n := &t.Nodes[node]
	return equalText(t.Doc[n.NameStart:n.NameEnd], n.NameEscaped, name)
}

// Member returns the last member of an object with the given name.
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

// fewNodes is the size from which a tree grows to its final size at once. In small steps, append
// allocates five times as much.
const fewNodes = 32

// mostValues estimates from above how many values the rest of a valid document has.
func mostValues(rest []byte) int {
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
		t.Nodes = slices.Grow(t.Nodes, mostValues(t.Doc[n.Start:]))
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

// smallObject is the number of members up to which it is faster to compare all names
// than to use a hash table.
const smallObject = 12

// shadow marks the members of an object that have the same name as a later one.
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
	clear(table) // no member is node 0, so 0 is a free place
	for c := first; c < end; c = t.Nodes[c].Next {
		name := t.Name(c, t.names[0])
		if t.Nodes[c].NameEscaped {
			t.names[0] = name // it may have grown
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
