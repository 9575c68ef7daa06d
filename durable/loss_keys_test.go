package durable_test

import (
	"encoding/json"
	"strings"
	"testing"
)

type (
	// quantities has the lines of an order by their item. Its decoder merges two spellings, and drops returns.
	quantities map[string]int
	// A basket has such lines in a plain map, and merges them itself.
	basket struct{ Lines map[string]int }
)

func mergeSpellings(lines map[string]int) map[string]int {
	merged := map[string]int{}
	for item, quantity := range lines {
		if quantity > 0 {
			merged[strings.ReplaceAll(item, "-", "")] += quantity
		}
	}
	return merged
}

func (q *quantities) UnmarshalJSON(data []byte) error {
	var lines map[string]int
	err := json.Unmarshal(data, &lines)
	*q = mergeSpellings(lines)
	return err
}

func (b *basket) UnmarshalJSON(data []byte) error {
	type plain basket
	err := json.Unmarshal(data, (*plain)(b))
	b.Lines = mergeSpellings(b.Lines)
	return err
}

func TestKeyOfAMapIsNoField(t *testing.T) {
	var never refusedAs
	checkVerdict(t, "merged lines", never, quantities{"a-1": 1, "a1": 2})
	checkVerdict(t, "merged lines in a struct", never, basket{map[string]int{"a-1": 1, "a1": 2}})
	checkVerdict(t, "one of two lines", never, quantities{"a1": 1, "b2": -1})

	always := refusedAs{namedEvent: true, snapshot: true}
	checkVerdict(t, "all lines", always, quantities{"a1": -1, "b2": -1})
	checkVerdict(t, "all lines in a struct", always, basket{map[string]int{"a1": -1}})
}
