package jsonvalue

import (
	"math"
	"strconv"
	"strings"
)

// ShortenFloats writes each number with the shortest digits of its float64, if it is that float64 printed with more digits than it
// needs. SQLite prints a third as 0.33333333333333332, which is another decimal than Go's 0.3333333333333333.
// Everything else stays as it is, also a document that is not JSON.
func ShortenFloats(doc []byte) []byte {
	var tree Tree
	if !hasDigits(doc, (exactDigits+1)/2) || tree.Parse(doc, Limits{}) != nil { // tiny floats hold fewer digits
		return doc
	}
	var shortened []byte
	copied := int32(0)
	for _, n := range tree.Nodes {
		raw := doc[n.Start:n.End]
		if n.Kind != Number || Fits64Bits(raw) {
			continue
		}
		if f, ok := printedFloat(raw); ok {
			shortened = append(shortened, doc[copied:n.Start]...)
			shortened = strconv.AppendFloat(shortened, f, 'g', -1, 64)
			copied = n.End
		}
	}
	if shortened == nil {
		return doc
	}
	return append(shortened, doc[copied:]...)
}

// printedFloat returns the float64 that gives a number if it is printed with as many digits, at most [floatDigits]. SQLite rounds
// twice, first to one more digit. So if that digit is a 5, the number may be rounded either way.
func printedFloat(raw []byte) (float64, bool) {
	canonical := AppendNumber(nil, raw)
	f, ok := nearestFloat(raw, canonical)
	if !ok {
		return 0, false
	}
	digits, _, _ := strings.Cut(strings.TrimPrefix(string(canonical), "-"), "e")
	longer, _, _ := strings.Cut(strconv.FormatFloat(math.Abs(f), 'e', len(digits), 64), "e")
	given, _ := strconv.ParseInt(digits+"0", 10, 64) // one more than floatDigits fit
	exact, _ := strconv.ParseInt(strings.Replace(longer, ".", "", 1), 10, 64)
	return f, max(given-exact, exact-given) <= 5
}
