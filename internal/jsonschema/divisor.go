package jsonschema

import "math/big"

// A divisor is the value of multipleOf.
type divisor struct {
	bound
	integer big.Int // its digits
}

func newDivisor(b *bound) *divisor {
	if b == nil {
		return nil
	}
	d := &divisor{bound: *b}
	d.integer.Set(new(division).load(b.number, 0))
	return d
}

// isMultiple reports whether a number is a multiple of a divisor, which is positive.
func (e *evaluator) isMultiple(n number, d *divisor) bool {
	if n.sign == 0 {
		return true
	}
	// Zeros add only the factors 2 and 5, of which the divisor has fewer than bits.
	zeros := min(n.exponent-d.exponent, d.integer.BitLen())
	if zeros < 0 || n.length+zeros < d.length {
		return false // n has more decimal places than d, or is smaller
	}
	if d.length <= smallDigits {
		e.steps -= zeros / 2
		modulus := d.integer.Uint64()
		remainder := uint64(0)
		n.eachDigit(zeros, func(digit uint64) { remainder = (remainder*10 + digit) % modulus })
		return remainder == 0
	}
	e.steps -= 2*n.length + min(20+zeros, 500)
	v := &e.division
	v.quotient.QuoRem(v.load(n, zeros), &d.integer, &v.remainder)
	return v.remainder.Sign() == 0
}

// A division is reusable memory for dividing long integers.
type division struct{ dividend, product, word, quotient, remainder big.Int }

// load returns the integer with the digits of n and so many zeros. The next call overwrites it.
func (v *division) load(n number, zeros int) *big.Int {
	v.dividend.SetUint64(0)
	chunk := uint64(0)
	scale := uint64(1)
	flush := func() {
		v.product.Mul(&v.dividend, v.word.SetUint64(scale))
		v.dividend.Add(&v.product, v.word.SetUint64(chunk))
		chunk = 0
		scale = 1
	}
	n.eachDigit(zeros, func(digit uint64) {
		chunk = chunk*10 + digit
		scale *= 10
		if scale == 1e18 {
			flush()
		}
	})
	flush()
	return &v.dividend
}
