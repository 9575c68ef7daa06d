package jsonvalue

import (
	"bytes"
	"strconv"
)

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
