package jsonvalue

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestUnmarshalChangesNoIntegersDigits(t *testing.T) {
	decode := func(number string) (values []any) {
		assert.NoError(t, Unmarshal([]byte("["+number+",2]"), &values), number)
		return values
	}
	for _, number := range []string{
		"9007199254740993", "19123456789012345678", "-9223372036854775809", strings.Repeat("7", 308),
		"9007199254740993.0", "90071992.54740993e8", "1" + strings.Repeat("0", 30),
		"700000000000000100", "-700000000000000100", "1152921504606846976",
	} {
		assert.Equal(t, []any{json.Number(number), 2.0}, decode(number))
	}
	// Handlers assert float64 for these.
	for number, want := range map[string]float64{
		"9007199254740992": 1 << 53, "9007199254740994": 1<<53 + 2, "2500000000000000000": 2.5e18,
		"1000000000000000000000": 1e21, "1e+23": 1e23, "7.000000000000001e17": 7.000000000000001e17,
		"1.7976931348623157e308": 1.7976931348623157e308, "19.989999999999998": 19.99, "1e-400": 0,
	} {
		assert.Equal(t, []any{want, 2.0}, decode(number))
		assert.Equal(t, []any{json.Number("9007199254740993"), want, 2.0}, decode("9007199254740993,"+number))
	}
}

// ownNumber decodes itself, and wants a json.Number.
type ownNumber struct{ Value any }

func (n *ownNumber) UnmarshalJSON(text []byte) error {
	n.Value = json.Number(text)
	return nil
}

func TestWideIntegerChangesNothingElseInItsDocument(t *testing.T) {
	type loose struct{ Value any }
	type Promoted struct{ Behind any }
	type document struct {
		loose
		*Promoted
		ID       int64
		Pointer  *any
		Null     any
		Absent   *loose
		Array    [1]any
		Structs  map[int]loose
		Pointers []*loose
		Nested   map[string][]any
		Number   json.Number
		Numbers  []json.Number
		Own      map[string]ownNumber
		Raw      json.RawMessage
	}
	text := []byte(`{"Value":1,"Behind":2,"ID":9007199254740993,"Pointer":3,"Null":null,"Array":[4],
		"Structs":{"1":{"Value":5},"2":{}},"Pointers":[null,{"Value":6}],"Nested":{"a":[{"b":[7.50,null,"8"]}],"c":null},
		"Number":9,"Numbers":[10],"Own":{"a":11},"Raw":12}`)
	var got, want document
	require.NoError(t, Unmarshal(text, &got))
	require.NoError(t, json.Unmarshal(text, &want))
	assert.Equal(t, want, got)
}
