package durable

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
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

func hasAmount(text string) bool { return strings.ContainsAny(text, "123456789") }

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

// mapKeys has the JSON names of the keys of maps. In a document they look like fields, but they are data, such as the
// items of an order. So a decoder that merges or drops an entry has not lost a field.
type mapKeys map[string]bool

// collect adds the keys of the maps in v that package json encodes. It leaves out a map of interfaces, whose keys
// usually are fields.
func (keys mapKeys) collect(v reflect.Value, depth int) {
	v = indirect(v)
	if !v.IsValid() || depth > maxLossDepth || encodesItself(v) {
		return
	}
	if v.Kind() == reflect.Map && v.Type().Elem().Kind() != reflect.Interface && v.CanInterface() {
		for key := range v.Seq() {
			keys[nameOfKey(key)] = true
		}
	}
	switch {
	case v.Kind() == reflect.Struct:
		for _, field := range factsOf(v.Type()).fields {
			if field.isEncoded {
				keys.collect(v.Field(field.index), depth+1)
			}
		}
	case isComposite(v.Type()):
		for _, element := range v.Seq2() {
			keys.collect(element, depth+1)
		}
	}
}

// remove returns a copy of a document in which each object that has only such keys is a list of its values.
func (keys mapKeys) remove(node any) any {
	var elements []any
	switch node := node.(type) {
	case []any:
		for _, element := range node {
			elements = append(elements, keys.remove(element))
		}
	case map[string]any:
		members := make(map[string]any, len(node))
		isMap := true
		for name, member := range node {
			members[name] = keys.remove(member)
			elements = append(elements, members[name])
			isMap = isMap && keys[name]
		}
		if !isMap {
			return members
		}
	default:
		return node
	}
	return elements
}
