package jsonvalue

import (
	"bytes"
	"math/big"
	"strconv"
	"sync"
)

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
