package jsonvalue

import (
	"bytes"
	"math"
	"math/big"
	"strconv"
	"strings"
	"sync"
)

const (
	exactDigits    = 15                // so many digits survive a normal float64
	floatDigits    = 17                // the shortest text of a float64 has no more
	modestExponent = 40                // up to here, even the slow path of strconv is quick
	floatExponent  = 324 + floatDigits // beyond it, the nearest float64 is zero or infinite
	longNumber     = 800               // bytes; a document has room for only a few such numbers

	// powerBits is so far above the bits of the digits and of a float64 together that rounding twice
	// gives the same result as rounding once.
	powerBits = 256
)

// isFloat reports whether the shortest text of the nearest float64 is the same decimal number.
func isFloat(raw []byte) bool {
	if len(raw) <= exactDigits && !bytes.ContainsAny(raw, "eE") {
		return true
	}
	var given, shortest, nearest [32]byte
	canonical := AppendNumber(given[:0], raw)
	f, ok := nearestFloat(raw, canonical)
	return ok && bytes.Equal(canonical, AppendNumber(nearest[:0], strconv.AppendFloat(shortest[:0], f, 'e', -1, 64)))
}

// nearestFloat rounds a number to a float64. It may report false instead if no float64 is written
// like the number.
//
// For subnormal numbers and some others, [strconv.ParseFloat] takes a time that grows with the square
// of the exponent. A document can have a hundred thousand of them.
func nearestFloat(raw, canonical []byte) (float64, bool) {
	digits, power, nonzero := bytes.Cut(canonical, []byte("e"))
	if !nonzero {
		return 0, true
	}
	exponent, err := strconv.Atoi(string(power))
	switch {
	case err != nil, exponent < -floatExponent, exponent > floatExponent, len(bytes.TrimPrefix(digits, []byte("-"))) > floatDigits:
		return 0, false
	case max(exponent, -exponent) <= modestExponent, len(raw) > longNumber:
		f, err := strconv.ParseFloat(string(raw), 64)
		return f, err == nil
	}
	mantissa, _ := strconv.ParseInt(string(digits), 10, 64) // floatDigits fit
	var factor, product big.Float
	product.Mul(factor.SetInt64(mantissa), &powersOfTen()[floatExponent+exponent])
	f, _ := product.Float64()
	return f, !math.IsInf(f, 0)
}

// powersOfTen returns the powers from -floatExponent to floatExponent.
var powersOfTen = sync.OnceValue(func() []big.Float {
	powers := make([]big.Float, 2*floatExponent+1)
	ten := big.NewFloat(10)
	powers[floatExponent].SetPrec(powerBits).SetInt64(1)
	for i := range floatExponent {
		powers[floatExponent+i+1].Mul(&powers[floatExponent+i], ten)
		powers[floatExponent-i-1].Quo(&powers[floatExponent-i], ten)
	}
	return powers
})

// wideDigits is how many digits an integer has at least if a float64 rounds it.
const wideDigits = 16

// Fits64Bits reports whether a number is an int64, a uint64, or equal to the shortest text of a float64. The table
// new_jobs takes only such numbers. raw must be a number from a valid document.
func Fits64Bits(raw []byte) bool { return isFloat(raw) || isInteger(raw) }

// isInteger reports whether a number is an integer literal in the range of int64 or uint64.
func isInteger(raw []byte) bool {
	var err error
	if raw[0] == '-' {
		_, err = strconv.ParseInt(string(raw), 10, 64)
	} else {
		_, err = strconv.ParseUint(string(raw), 10, 64)
	}
	return err == nil
}

// hasWideInteger reports whether [isWideInteger] holds for any number of a document.
func hasWideInteger(doc []byte) bool {
	if !hasDigits(doc, wideDigits) {
		return false
	}
	var tree Tree
	if tree.Parse(doc, Limits{}) != nil {
		return false
	}
	for i := int32(0); int(i) < len(tree.Nodes); i++ {
		if tree.Nodes[i].Kind == Number && isWideInteger(tree.Raw(i)) {
			return true
		}
	}
	return false
}

// isWideInteger reports whether a number is an integer whose digits a float64 would change. There are two ways:
//
//   - The float64 is written as another number. That is so for 9007199254740993, also with a point or an exponent,
//     and for 1152921504606846976, which would be passed on as 1152921504606847000.
//   - The integer is plain, and no float64 equals it. 700000000000000100 would become 700000000000000128.
//
// A float64 that is written with an exponent, such as 1e+23, stands for itself.
func isWideInteger(raw []byte) bool {
	if !isFloat(raw) {
		var buffer [32]byte
		hasFraction := bytes.Contains(AppendNumber(buffer[:0], raw), []byte("e-"))
		return !hasFraction
	}
	digits := bytes.TrimPrefix(raw, []byte("-"))
	if len(digits) < wideDigits || bytes.ContainsAny(digits, ".eE") {
		return false
	}
	nearest, _ := strconv.ParseFloat(string(digits), 64) // isFloat has parsed it
	return strconv.FormatFloat(nearest, 'f', 0, 64) != string(digits)
}

// hasDigits reports whether the text has so many digits in a row, apart from decimal points.
func hasDigits(text []byte, count int) bool {
	run := 0
	for _, c := range text {
		switch {
		case '0' <= c && c <= '9':
			run++
		case c != '.':
			run = 0
		}
		if run == count {
			return true
		}
	}
	return false
}

// overflowDigits is the length of [minOverflow].
const overflowDigits = 309

// minOverflow returns the digits of the smallest number that rounds to infinity. That number lies halfway between
// the greatest float64 and 2^1024.
var minOverflow = sync.OnceValue(func() []byte {
	return new(big.Int).Lsh(big.NewInt(1<<54-1), 970).Append(nil, 10)
})

// OverflowsFloat reports whether the float64 nearest to a number is infinite. It only compares digits, so its time is
// linear in the length of raw, unlike that of [strconv.ParseFloat].
func OverflowsFloat(raw []byte) bool {
	if len(raw) < overflowDigits && !bytes.ContainsAny(raw, "eE") {
		return false
	}
	var buffer [32]byte
	canonical := AppendNumber(buffer[:0], bytes.TrimPrefix(raw, []byte("-")))
	digits, power, isNonzero := bytes.Cut(canonical, []byte("e"))
	if !isNonzero {
		return false
	}
	exponent, _ := strconv.Atoi(string(power)) // out of range, it is the nearest int
	if limit := overflowDigits - len(digits); exponent != limit {
		return exponent > limit
	}
	return bytes.Compare(digits, minOverflow()) >= 0
}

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
