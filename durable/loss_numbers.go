package durable

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strconv"
	"strings"

	"github.com/countersign/countersign/internal/jsonvalue"
)

const exactDigits = 15 // a float64 keeps every decimal with so many digits

// isRounded reports whether v is a number that a float64 can't keep. Package json decodes each number in an interface
// as a float.
func isRounded(v reflect.Value) bool {
	switch {
	case v.CanInt():
		return isLiteralRounded(strconv.FormatInt(v.Int(), 10))
	case v.CanUint():
		return isLiteralRounded(strconv.FormatUint(v.Uint(), 10))
	case v.Type() == reflect.TypeFor[json.Number]():
		return isLiteralRounded(v.String())
	}
	return false
}

// isLiteralRounded compares a JSON number with the float that it is decoded to. An integer must be exactly that float.
// Hardly any fraction is, so a fraction only has to be a way to print the float, with any number of digits.
func isLiteralRounded(literal string) bool {
	if len(literal) <= exactDigits && !strings.ContainsAny(literal, "eE") {
		return false
	}
	decoded, _ := strconv.ParseFloat(literal, 64) // package json has parsed it before
	canonical := jsonvalue.AppendNumber(nil, []byte(literal))
	printsAs := func(format byte, precision int) bool {
		return bytes.Equal(canonical, jsonvalue.AppendNumber(nil, strconv.AppendFloat(nil, decoded, format, precision, 64)))
	}
	if !strings.ContainsAny(literal, ".eE") {
		return !printsAs('f', 0)
	}
	mantissa, _, _ := strings.Cut(strings.ToLower(literal), "e")
	digits := strings.Trim(strings.ReplaceAll(mantissa, ".", ""), "-0")
	return !printsAs('g', -1) && !printsAs('g', len(digits))
}
