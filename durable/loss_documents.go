package durable

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// compareValues says what has become of the values of the JSON document before in the document after. zero is the
// document of the type's zero value. All three are results of [parseJSON].
//
// A decoder may normalise: it may change values, sort a list, drop repetitions, fill in defaults and rename keys. So
// the values are counted and not compared:
//
//  1. Collect the strings, numbers and booleans of each document by their path. A path has no indices, so the order of
//     a list does not matter.
//  2. Leave out the empty values. Those include what the zero value has at the same path, such as "unknown".
//  3. A path is lost if none of its values is left. A value that has moved to a new path is left too. A path that only
//     has fewer values than it had distinct ones may have been merged.
func compareValues(before, after, zero any) encodingChange {
	empty, had, has := valuesByPath{}, valuesByPath{}, valuesByPath{}
	empty.collect("", zero, nil)
	had.collect("", before, empty)
	has.collect("", after, empty)
	moved := map[string]bool{}
	for path, values := range has {
		if len(had[path]) == 0 {
			for _, value := range values {
				moved[value] = true
			}
		}
	}
	change := valuesNormalised
	for path, values := range had {
		kept := has[path]
		if slices.ContainsFunc(values, hasAmount) { // as from "5.00 EUR" to "0.00 EUR"
			values = slices.DeleteFunc(values, isZeroAmount)
			kept = slices.DeleteFunc(kept, isZeroAmount)
		}
		wanted := map[string]bool{}
		hasMoved := false
		for _, value := range values {
			if moved[value] {
				hasMoved = true
			} else {
				wanted[value[:1]+withoutSeparators.Replace(value[1:])] = true // the first byte can be a sign
			}
		}
		if len(kept) == 0 && !hasMoved {
			return valuesLost
		}
		if len(kept) < len(wanted) {
			change = valuesFewer
		}
	}
	return change
}

// withoutSeparators makes one value of the spellings of a tag, a phone number or an account number.
var withoutSeparators = strings.NewReplacer(" ", "", "-", "", "_", "")

// valuesByPath has the values of a JSON document that are not empty. Keys and values are folded with [foldText].
type valuesByPath map[string][]string

// collect adds the values of a node, except for those that are listed as empty.
func (all valuesByPath) collect(path string, node any, empty valuesByPath) {
	switch node := node.(type) {
	case nil:
	case map[string]any:
		for key, member := range node {
			all.collect(path+"/"+foldText(key), member, empty)
		}
	case []any:
		for _, element := range node {
			all.collect(path, element, empty)
		}
	default:
		value := foldText(fmt.Sprint(node))
		isZero := node == false || strings.Trim(value, "-0.") == "" || value == foldedZeroTime
		if !isZero && !slices.Contains(empty[path], value) {
			all[path] = append(all[path], value)
		}
	}
}

const foldedZeroTime = "0001-01-01t00:00:00z"

// foldText removes the differences that decoders usually normalise.
func foldText(text string) string { return strings.ToLower(strings.TrimSpace(text)) }

func hasAmount(text string) bool    { return strings.ContainsAny(text, "123456789") }
func isZeroAmount(text string) bool { return !hasAmount(text) && strings.Contains(text, "0") }

// isBlank reports whether a document has no key, number, boolean or text.
func isBlank(node any) bool {
	switch node := node.(type) {
	case map[string]any:
		return len(node) == 0
	case []any:
		return !slices.ContainsFunc(node, func(element any) bool { return !isBlank(element) })
	case string:
		return strings.TrimSpace(node) == ""
	}
	return node == nil
}

// parseJSON returns a document with exact numbers, or nil if data is empty.
func parseJSON(data []byte) (document any) {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	_ = decoder.Decode(&document) // package json has written the data
	return document
}
