package durable

import "reflect"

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
