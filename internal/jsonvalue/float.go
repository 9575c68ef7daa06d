package jsonvalue

import (
	"bytes"
	"math"
	"math/big"
	"strconv"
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
