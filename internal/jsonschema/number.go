package jsonschema

import (
	"cmp"
	"math"
	"math/big"
	"strconv"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// A number is an exact decimal: sign * digits * 10^exponent. It refers to its text, and is never
// written out, so 1e1000 costs no more than 1.
type number struct {
	sign     int    // -1, 0 or 1
	digits   []byte // from the first to the last that is not 0; the decimal point can be among them
	length   int    // the number of digits
	exponent int
}

// smallDigits is the number of digits that always fit an int64.
const smallDigits = 18

// parseNumber parses a number that checkNumbers has accepted.
func parseNumber(raw []byte) number {
	n := number{sign: 1}
	if raw[0] == '-' {
		n.sign = -1
	}
	first := -1
	last := -1
	point := -1
	end := 0
	for ; end < len(raw) && raw[end] != 'e' && raw[end] != 'E'; end++ {
		switch b := raw[end]; {
		case b == '.':
			point = end
		case b > '0':
			last = end
			if first < 0 {
				first = end
			}
		}
	}
	if first < 0 {
		return number{}
	}
	if point < 0 {
		point = end
	}
	n.digits = raw[first : last+1]
	n.length = len(n.digits)
	n.exponent = parseExponent(raw[end:]) + point - last
	if last < point {
		n.exponent--
	} else if first < point {
		n.length--
	}
	return n
}

// exponentCap keeps a payload's exponent from overflowing an int. It is far beyond the length of a payload and the
// numbers of a schema, so a capped number still compares correctly with those.
const exponentCap = 100_000_000

// parseExponent parses the end of a number, such as "e-07" or "".
func parseExponent(text []byte) int {
	sign := 1
	value := 0
	for _, b := range text {
		if b == '-' {
			sign = -1
		} else if isDigit(b) {
			value = min(value*10+int(b-'0'), exponentCap)
		}
	}
	return sign * value
}

func isDigit(b byte) bool { return '0' <= b && b <= '9' }

func (n number) compare(m number) int {
	if n.sign != m.sign {
		return cmp.Compare(n.sign, m.sign)
	}
	if order := cmp.Compare(n.length+n.exponent, m.length+m.exponent); order != 0 {
		return n.sign * order
	}
	for i, k := 0, 0; i < len(n.digits) && k < len(m.digits); {
		switch {
		case n.digits[i] == '.':
			i++
		case m.digits[k] == '.':
			k++
		case n.digits[i] != m.digits[k]:
			return n.sign * cmp.Compare(n.digits[i], m.digits[k])
		default:
			i++
			k++
		}
	}
	return n.sign * cmp.Compare(n.length, m.length)
}

// eachDigit calls visit with the value of each digit, and then with so many zeros.
func (n number) eachDigit(zeros int, visit func(digit uint64)) {
	for _, b := range n.digits {
		if b != '.' {
			visit(uint64(b - '0'))
		}
	}
	for range zeros {
		visit(0)
	}
}

// isInteger reports whether a number has no fraction: 1.0 and 10e-1 have none.
func isInteger(raw []byte) bool { return parseNumber(raw).exponent >= 0 }

// shortNumber is the length up to which a number needs no check: it is always within
// the limits.
const shortNumber = 5

// checkNumbers refuses numbers that are too large for exact arithmetic: 1e999999999 has
// a billion digits.
func checkNumbers(tree *jsonvalue.Tree, allows func(raw []byte) bool) *NumberError {
	for i := range tree.Nodes {
		n := &tree.Nodes[i]
		if n.Kind == jsonvalue.Number && n.End-n.Start > shortNumber && !allows(tree.Doc[n.Start:n.End]) {
			return &NumberError{Pointer: tree.Pointer(int32(i)), Offset: int(n.Start)}
		}
	}
	return nil
}

func boundedNumber(raw []byte) bool {
	if len(raw) > MaxNumberLength {
		return false
	}
	for i, b := range raw {
		if b == 'e' || b == 'E' {
			exponent, err := strconv.Atoi(string(raw[i+1:]))
			return err == nil && -MaxExponent <= exponent && exponent <= MaxExponent
		}
	}
	return true
}

// parseCount parses a limit such as maxLength. A value that doesn't fit an int becomes
// the greatest int, which no document can reach.
func parseCount(raw []byte) (int, bool) {
	n := parseNumber(raw)
	if n.sign < 0 || n.exponent < 0 {
		return 0, false
	}
	if n.length+n.exponent > smallDigits {
		return math.MaxInt, true
	}
	value := uint64(0)
	n.eachDigit(n.exponent, func(digit uint64) { value = value*10 + digit })
	return int(min(value, math.MaxInt)), true
}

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
