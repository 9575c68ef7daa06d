package jsonvalue

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strconv"
	"sync"
	"unicode/utf8"

	"golang.org/x/text/cases"
	"golang.org/x/text/transform"
)

// These tag bytes give the type of a JSON value. One of them begins each value in the canonical encoding that
// [Identity] writes.
const (
	tagNull    = 'z'
	tagFalse   = 'f'
	tagTrue    = 't'
	tagNumber  = 'n'
	tagString  = 's'
	tagArray   = 'a'
	tagObject  = 'o'
	tagInvalid = '!'
)

// Identity appends to dst a canonical encoding of the JSON value raw, for comparing and hashing. Two values have the
// same encoding only if they are equal:
//
//   - Numbers are compared as exact decimals: 1, 1.0 and 10e-1 are equal, and so are -0 and 0.
//   - Strings are compared by their UTF-16 code units.
//   - The order of elements matters, the order of members doesn't. If an object has several
//     members with the same name, the last one counts.
//   - White space and escapes make no difference.
//
// If fold is set, strings that differ only in case are equal too (Unicode full case
// folding). Member names are not folded, and neither are strings with a surrogate that
// has no partner.
//
// Each encoded value starts with a tag byte for its type and, if its length varies, the length as a big-endian uint32.
// So no encoding is the prefix of another one.
//
// raw must have passed [Check] with a depth of at most [MaxDepth]. Other input is copied unchanged, after a tag byte
// that marks it as invalid.
func Identity(dst, raw []byte, fold bool) []byte {
	raw = raw[skipSpace(raw, 0):]
	tree := trees.Get().(*Tree)
	defer func() {
		tree.Doc = nil
		trees.Put(tree)
	}()
	if tree.Parse(raw, Limits{}) != nil {
		return appendPart(dst, tagInvalid, raw)
	}
	dst = slices.Grow(dst, len(raw)+6*len(tree.Nodes)) // reserve the estimated size of the encoding
	return tree.AppendIdentity(dst, 0, fold)
}

var trees = sync.Pool{New: func() any { return new(Tree) }}

// AppendIdentity appends to dst the canonical encoding of the JSON value at index node, for comparing and hashing: see
// [Identity]. If fold is set, strings that differ only in case get the same encoding.
func (t *Tree) AppendIdentity(dst []byte, node int32, fold bool) []byte {
	n := &t.Nodes[node]
	switch n.Kind {
	case Array:
		dst = appendLength(append(dst, tagArray), int(n.Size))
		for c := node + 1; c < n.Next; c = t.Nodes[c].Next {
			dst = t.AppendIdentity(dst, c, fold)
		}
		return dst
	case Object:
		dst = appendLength(append(dst, tagObject), int(n.Size))
		return t.appendMembers(dst, node, fold)
	default:
		return t.appendScalar(dst, t.Doc[n.Start:n.End], fold)
	}
}

// AppendNameIdentity appends to dst the canonical encoding (see [Identity]) of the name of the object member at index
// node, as if that name were a JSON string value.
func (t *Tree) AppendNameIdentity(dst []byte, node int32) []byte {
	n := &t.Nodes[node]
	return t.appendScalar(dst, t.Doc[n.NameStart:n.NameEnd], false)
}

type member struct {
	name []byte
	node int32
}

// appendMembers appends the name and the canonically encoded value of each member of a JSON object, sorted by name. It
// reuses the tree's buffers, because validation against a JSON schema can encode one object thousands of times.
func (t *Tree) appendMembers(dst []byte, object int32, fold bool) []byte {
	firstMember := len(t.members)
	firstByte := len(t.unescaped)
	t.members = slices.Grow(t.members, int(t.Nodes[object].Size))
	for c := object + 1; c < t.Nodes[object].Next; c = t.Nodes[c].Next {
		switch n := &t.Nodes[c]; {
		case n.Shadowed:
		case n.NameEscaped:
			start := len(t.unescaped)
			t.unescaped = AppendText(t.unescaped, t.Doc[n.NameStart:n.NameEnd])
			t.members = append(t.members, member{t.unescaped[start:], c})
		default:
			t.members = append(t.members, member{t.Name(c, nil), c})
		}
	}
	all := t.members[firstMember:]
	slices.SortFunc(all, func(a, b member) int { return bytes.Compare(a.name, b.name) })
	for _, m := range all {
		dst = appendLength(dst, len(m.name))
		dst = append(dst, m.name...)
		dst = t.AppendIdentity(dst, m.node, fold)
	}
	// Drop the member names, which point into the document, so that a pooled tree does not keep the document alive.
	clear(t.members[firstMember:])
	t.members = t.members[:firstMember]
	t.unescaped = t.unescaped[:firstByte]
	return dst
}

// fold returns text after Unicode case folding, for case-insensitive comparison. text must be valid UTF-8. The next
// call overwrites the result.
func (t *Tree) fold(text []byte) []byte {
	if t.caser == nil {
		t.caser = new(cases.Fold())
	}
	t.folded, _, _ = transform.Append(t.caser, t.folded[:0], text) // folding can't fail
	return t.folded
}

func (t *Tree) appendScalar(dst, raw []byte, fold bool) []byte {
	switch raw[0] {
	case 'n':
		return append(dst, tagNull)
	case 'f':
		return append(dst, tagFalse)
	case 't':
		return append(dst, tagTrue)
	case '"':
		start := len(dst) + 5
		dst = AppendText(append(dst, tagString, 0, 0, 0, 0), raw)
		if text := dst[start:]; fold && utf8.Valid(text) {
			dst = append(dst[:start], t.fold(text)...)
		}
		binary.BigEndian.PutUint32(dst[start-4:], uint32(len(dst)-start))
		return dst
	default:
		start := len(dst) + 5
		dst = AppendNumber(append(dst, tagNumber, 0, 0, 0, 0), raw)
		binary.BigEndian.PutUint32(dst[start-4:], uint32(len(dst)-start))
		return dst
	}
}

func appendPart(dst []byte, tag byte, part []byte) []byte {
	return append(appendLength(append(dst, tag), len(part)), part...)
}

func appendLength(dst []byte, n int) []byte { return binary.BigEndian.AppendUint32(dst, uint32(n)) }

// AppendNumber appends the canonical form of a JSON number, which is the same for equal numbers: "0", or the digits
// without leading and trailing zeros, then "e" and the power of ten. raw must be a number from a valid document.
//
// The running time depends only on the length of raw, because AppendNumber does its arithmetic on the exponent's
// decimal digits: 1e1000000 must not be expanded to a million digits, and the exponent itself may have a million
// digits.
func AppendNumber(dst, raw []byte) []byte {
	mantissa, exponent := raw, []byte(nil)
	for i, b := range raw {
		if b == 'e' || b == 'E' {
			mantissa, exponent = raw[:i], raw[i+1:]
			break
		}
	}
	start := len(dst)
	if len(mantissa) > 0 && mantissa[0] == '-' {
		dst, mantissa = append(dst, '-'), mantissa[1:]
	}
	first := len(dst)
	shift, point := 0, false // the number equals the appended digits * 10^shift
	for _, b := range mantissa {
		if b == '.' {
			point = true
			continue
		}
		if point {
			shift--
		}
		if b != '0' || len(dst) > first {
			dst = append(dst, b)
		}
	}
	for len(dst) > first && dst[len(dst)-1] == '0' {
		dst = dst[:len(dst)-1]
		shift++
	}
	if len(dst) == first {
		return append(dst[:start], '0')
	}
	dst = append(dst, 'e')
	return appendSum(dst, exponent, shift)
}

// longExponent is the number of digits at which the exponent of a JSON number may no longer be safe for int64
// arithmetic. For an exponent of this length or more, [appendSum] does its addition digit by digit.
const longExponent = 18

// appendSum adds shift to the exponent of a JSON number, and appends the sum to dst in decimal. exponent is the text
// after the number's "e", and can have any length. The absolute value of shift is at most the JSON document's length.
func appendSum(dst, exponent []byte, shift int) []byte {
	negative := false
	if len(exponent) > 0 && (exponent[0] == '-' || exponent[0] == '+') {
		negative = exponent[0] == '-'
		exponent = exponent[1:]
	}
	for len(exponent) > 0 && exponent[0] == '0' {
		exponent = exponent[1:]
	}
	if len(exponent) < longExponent {
		n := int64(0)
		for _, b := range exponent {
			n = n*10 + int64(b-'0')
		}
		if negative {
			n = -n
		}
		return strconv.AppendInt(dst, n+int64(shift), 10)
	}
	// exponent + shift has the same sign as the exponent, because an exponent with this many digits is larger in
	// magnitude than any shift. Write that sign first.
	if negative {
		dst = append(dst, '-')
		shift = -shift
	}
	first := len(dst)
	dst = append(dst, '0')
	dst = append(dst, exponent...)
	carry := shift
	for i := len(dst) - 1; carry != 0 && i >= first; i-- {
		n := int(dst[i]-'0') + carry
		carry = n / 10
		if n %= 10; n < 0 {
			n += 10
			carry--
		}
		dst[i] = '0' + byte(n)
	}
	zeros := first
	for zeros < len(dst)-1 && dst[zeros] == '0' {
		zeros++
	}
	return append(dst[:first], dst[zeros:]...)
}
