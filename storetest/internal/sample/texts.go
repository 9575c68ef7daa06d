package sample

import (
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
)

// Hostile are bytes that a store may change or lose if it parses payloads, or stores them as text or
// documents. Neighbours may be equal for a parser.
var Hostile = []string{
	"", "\x00", "\x00\x00", "a\x00b", "\xff", "\xff\xfe\x00\x01", "\xc3\x28", "\xed\xa0\x80", string(EveryByte()), " ", "  padded  ", "\n", "\r\n", "\ufeff", "e\u0301", "\u00e9",
	"null", "''", `\x00`, `{"a":1}`, `{"a": 1}`, `{"a":1,"a":2}`, `{"b":1,"a":2}`, `{"a":2,"b":1}`, `1`, `1.0`, `1e0`, `-0`, `{"a.b":1,"$set":{"$x":1},"":2}`, `{"$where":"1"}`,
	`{"n":9007199254740992}`, `{"n":9007199254740993}`, `0.1`, `0.1000000000000000055`, `1e400`, strings.Repeat("[", 150) + strings.Repeat("]", 150),
}

// Joined are pairs of names that give the same key if a store joins them carelessly.
var Joined = [][2]string{
	{"a", "b/c"}, {"a/b", "c"}, {"a", "b:c"}, {"a:b", "c"}, {"a", "\x1fb"}, {"a\x1f", "b"}, {"a", "|b"}, {"a|", "b"}, {"ab", "c"}, {"a", "bc"}, {"a ", "b"}, {"a", " b"}, {`a\`, "b"}, {"a", `\b`}, {"A", "b/c"}, {"c", "a/b"},
}

// EveryByte returns all 256 bytes, in order.
func EveryByte() []byte {
	all := make([]byte, 256)
	for i := range all {
		all[i] = byte(i)
	}
	return all
}

// Numbered returns n ids with a prefix, in byte order.
func Numbered(prefix string, n int) []string {
	ids := make([]string, n)
	for i := range ids {
		ids[i] = fmt.Sprintf("%s%06d", prefix, i)
	}
	return ids
}

// LongText returns size bytes that begin with the label. Trimming, folding the case and
// normalising all change them.
func LongText(label string, size int) string {
	head := label + " Zz e\u0301\u00e9 <'%_\\\"> "
	return head + RandomLetters(size-len(head)-1) + " "
}

// LongName returns a name of the greatest length.
func LongName(label string) string { return LongText(label, countersign.MaxIdentityBytes) }

// LongOwner returns an owner's id of the greatest length.
func LongOwner(label string) string { return LongText(label, durable.MaxOwnerBytes) }

// RandomLetters returns n random letters and digits, which are hard to compress. The same n always
// gives the same letters.
func RandomLetters(n int) string {
	const letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
	r := rand.New(rand.NewPCG(uint64(n), 1))
	b := make([]byte, n)
	for i := range b {
		b[i] = letters[r.IntN(len(letters))]
	}
	return string(b)
}

// RandomRunes returns random runes of three and four bytes, n bytes in total. Letters fill up the
// last bytes.
func RandomRunes(n int) string {
	r := rand.New(rand.NewPCG(uint64(n), 2))
	var b strings.Builder
	for n-b.Len() >= 4 {
		b.WriteRune([]rune{0x4e00, 0x20000}[r.IntN(2)] + rune(r.IntN(0x5000)))
	}
	return b.String() + strings.Repeat("a", n-b.Len())
}

// TwinsOf returns names that differ only in letter case, in an accent, in a trailing space, in their Unicode normal
// form, or in the last of maxBytes bytes. They begin with the stem, which must be in lower case. In the order of bytes,
// neither the first nor the last one is at an end, so a comparison that is too wide in either direction meets another
// twin.
func TwinsOf(stem string, maxBytes int) []string {
	long := strings.ToUpper(stem) + RandomLetters(maxBytes-len(stem)-1)
	capitalised := strings.ToUpper(stem[:1]) + stem[1:]
	return []string{capitalised + "e", long + "2", long + "1", stem + "\u00e9", stem + "e\u0301", stem + "e ", stem + "e"}
}
