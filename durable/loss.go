package durable

import (
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
)

// This file finds what package json drops from an event without an error. A state is computed from the decoded events, so such data
// is gone for good.
//
// An event counts as equal to its decoded copy unless one of these has happened:
//
//   - A value comes back missing or empty.
//   - A struct or an event inside an interface comes back as another type.
//   - A number inside an interface comes back rounded.
//
// Other differences are harmless: a time loses its monotonic clock, an empty slice can become nil, an int in an
// interface becomes a float64, and a type's own decoder may normalise its value. The check leaves out what the user has
// decided on: fields with the tag `json:"-"`, fields that a type's own encoder omits, and the insides of protobuf
// messages.

// maxLossDepth ends a cycle through fields that package json ignores, such as a struct that embeds a pointer to itself.
const maxLossDepth = 100

const lostTypeRemedy = "give it a concrete type; to add metadata to events, let the machine's Event be the interface " +
	"of durable.Types, and embed a struct with the metadata in each event"

// A loss is something that an event has and its decoded copy lacks.
type loss struct {
	text         string
	isUnexported bool // the loss is that of an unexported field
}

// findLosses compares an event with its decoded copy. The error is for the losses that nobody can have meant: the event's own type,
// and a struct of which nothing is stored. lost describes each other one. The texts have types and fields, but no values.
func findLosses(sent, back reflect.Value, eventNames map[reflect.Type]string) (lost []loss, err error) {
	event, decoded := indirect(sent), indirect(back)
	if !event.IsValid() {
		return nil, nil
	}
	f := lossFinder{eventNames: eventNames}
	if decoded.IsValid() && decoded.Type() != event.Type() {
		text := fmt.Sprintf("the event's type %v comes back as %v: use the codec of durable.Types for events of several types", event.Type(), decoded.Type())
		if event.Kind() == reflect.Struct {
			return nil, errors.New(text)
		}
		f.lost = append(f.lost, loss{text: text})
	}
	if err := checkNotOpaque(event); err != nil {
		return nil, err
	}
	f.compare(event, decoded, place{owner: event.Type()}, 0)
	return f.lost, nil
}

// indirect follows pointers and interfaces. The result is invalid if one is nil.
func indirect(v reflect.Value) reflect.Value {
	for v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		v = v.Elem()
	}
	return v
}

// checkNotOpaque returns an error if v has a struct of which package json would store nothing.
func checkNotOpaque(v reflect.Value) error {
	if t := findOpaque(v, 0); t != nil {
		return fmt.Errorf("%v has no exported field, so its data would be lost: export its fields, give it MarshalJSON and UnmarshalJSON, "+
			"or tag the field that has or embeds it with `json:\"-\"`", t)
	}
	return nil
}

// findOpaque returns the type of a struct in v that is not zero and has no exported field, or nil.
func findOpaque(v reflect.Value, depth int) reflect.Type {
	v = indirect(v)
	if !v.IsValid() || !isComposite(v.Type()) || depth > maxLossDepth || encodesItself(v) {
		return nil
	}
	isOpaque := v.Kind() == reflect.Struct
	hasData := false
	switch v.Kind() {
	case reflect.Struct:
		for _, field := range factsOf(v.Type()).fields {
			value := v.Field(field.index)
			if !field.isEncoded {
				hasData = hasData || !isEmpty(value)
				continue
			}
			isOpaque = false
			if t := findOpaque(value, depth+1); t != nil {
				return t
			}
		}
	default:
		for _, element := range v.Seq2() {
			if t := findOpaque(element, depth+1); t != nil {
				return t
			}
		}
	}
	if isOpaque && hasData {
		return v.Type()
	}
	return nil
}

// A place is the field of a struct in which a value is, however deep. It has no field for the event itself.
type place struct {
	owner reflect.Type
	field string
}

func (p place) String() string {
	if p.field == "" {
		return fmt.Sprintf("a value in the event %v", p.owner)
	}
	return fmt.Sprintf("the field %s of %v", p.field, p.owner)
}

// A lossFinder collects losses, each once.
type lossFinder struct {
	lost         []loss
	eventNames   map[reflect.Type]string // of the codec of Types, or nil
	isNormalised bool                    // the walk is inside a value that its own decoder has rearranged without a loss
}

func (f *lossFinder) add(l loss) {
	if !slices.Contains(f.lost, l) {
		f.lost = append(f.lost, l)
	}
}

func (f *lossFinder) note(at place, format string, args ...any) {
	f.add(loss{text: at.String() + " " + fmt.Sprintf(format, args...)})
}

func (f *lossFinder) noteEmpty(at place) {
	if !f.isNormalised {
		f.note(at, "comes back empty: check its JSON name and its methods")
	}
}

func (f *lossFinder) noteRounded(at place) {
	f.note(at, "has a number that comes back rounded: give it a concrete type, or keep a whole document as json.RawMessage")
}

func (f *lossFinder) noteLostType(at place, sent, back reflect.Type) {
	f.note(at, "has a %v, which comes back as %v: %s", sent, back, lostTypeRemedy)
}

// compare notes what back lacks of sent.
func (f *lossFinder) compare(sent, back reflect.Value, at place, depth int) {
	holder := sent
	sent, back = indirect(sent), indirect(back)
	if !sent.IsValid() || depth > maxLossDepth {
		return
	}
	hasOtherType := back.IsValid() && back.Type() != sent.Type()
	switch {
	case hasOtherType && (sent.Kind() == reflect.Struct || f.holdsEvent(holder)):
		f.noteLostType(at, sent.Type(), back.Type())
	case hasOtherType:
		f.compareUntyped(sent, back, at, depth)
	case isEmpty(sent):
	case !sent.CanInterface(): // an embedded struct of an unexported type, of which package json takes the fields
		f.compareParts(sent, back, at, depth)
	case encodesItself(sent):
		f.compareMarshaler(sent, back, at, depth)
	case factsOf(sent.Type()).hasDecoder:
		f.compareUnmarshaler(sent, back, at, depth)
	default:
		f.compareParts(sent, back, at, depth)
	}
}

// holdsEvent reports whether v is an interface with an event of a declared type, which need not be a struct. Without
// the names of Types, the sign of an event is that the interface is a declared type too.
func (f *lossFinder) holdsEvent(v reflect.Value) bool {
	if v.Kind() != reflect.Interface {
		return false
	}
	if declaredIn := indirect(v).Type().PkgPath(); declaredIn == "" || declaredIn == "encoding/json" {
		return false
	}
	if f.eventNames == nil {
		return v.Type().Name() != ""
	}
	return f.eventNames[v.Elem().Type()] != ""
}

// compareUntyped compares a value in an interface with the float, string, slice or map that package json makes of it.
func (f *lossFinder) compareUntyped(sent, back reflect.Value, at place, depth int) {
	switch {
	case isEmpty(sent) && sent.Kind() != reflect.Array: // the structs in a zero array still have a type to lose
	case encodesItself(sent):
		if data, err := marshalValue(sent); err == nil {
			parts := lossFinder{lost: f.lost, isNormalised: true} // a set can have another order in each encoding
			parts.compare(reflect.ValueOf(parseJSON(data)), back, at, depth+1)
			f.lost = parts.lost
		}
	case back.Kind() == reflect.Float64 && isRounded(sent):
		f.noteRounded(at)
	case back.Kind() == reflect.Float64 && sent.Type() == reflect.TypeFor[json.Number](): // "0" is no empty string
	default:
		f.compareParts(sent, back, at, depth)
	}
}

// compareParts compares the fields or elements of a value that is not empty.
func (f *lossFinder) compareParts(sent, back reflect.Value, at place, depth int) {
	switch {
	case sent.Kind() == reflect.Struct && back.IsValid():
		f.compareFields(sent, back, depth)
	case isEmpty(back) && back.Kind() != reflect.Array: // an array can have nothing but empty elements
		f.noteEmpty(at)
	case sent.Kind() == reflect.Map && back.Kind() == reflect.Map:
		f.compareEntries(sent, back, at, depth)
	case isList(sent) && isList(back) && (canLoseElements(sent, back) || isEmpty(back)):
		for i := range min(sent.Len(), back.Len()) {
			f.compare(sent.Index(i), back.Index(i), at, depth+1)
		}
	}
}

func (f *lossFinder) compareFields(sent, back reflect.Value, depth int) {
	for _, field := range factsOf(sent.Type()).fields {
		at := place{sent.Type(), field.name}
		value, decoded := sent.Field(field.index), back.Field(field.index)
		if field.isEncoded {
			f.compare(value, decoded, at, depth+1)
		} else if !isEmpty(value) && isEmpty(decoded) { // UnmarshalJSON may have computed it
			text := at.String() + " is not exported, so it is not stored: export it, or tag it with `json:\"-\"`"
			f.add(loss{text: text, isUnexported: true})
		}
	}
}

// compareEntries compares two maps. In an interface, back has another type than sent.
func (f *lossFinder) compareEntries(sent, back reflect.Value, at place, depth int) {
	keyType := sent.Type().Key()
	hasSameKeyType := keyType == back.Type().Key()
	if hasSameKeyType && factsOf(keyType).hasDecoder {
		if zero := reflect.Zero(keyType); back.MapIndex(zero).IsValid() && !sent.MapIndex(zero).IsValid() {
			f.note(at, "has a key that comes back empty: check the methods of %v", keyType)
		}
	}
	if !canLoseElements(sent, back) {
		return
	}
	var byName map[string]reflect.Value // for keys that don't come back equal, such as times
	for entry := sent.MapRange(); entry.Next(); {
		var decoded reflect.Value
		if hasSameKeyType {
			decoded = back.MapIndex(entry.Key())
		}
		if !decoded.IsValid() {
			if byName == nil {
				byName = entriesByName(back)
			}
			decoded = byName[nameOfKey(entry.Key())]
		}
		if decoded.IsValid() { // otherwise a decoder has normalised the key
			f.compare(entry.Value(), decoded, at, depth+1)
		}
	}
}

func entriesByName(m reflect.Value) map[string]reflect.Value {
	entries := make(map[string]reflect.Value, m.Len())
	for key, value := range m.Seq2() {
		entries[nameOfKey(key)] = value
	}
	return entries
}

// nameOfKey returns the name that package json gives to the key of a map, or "" if the key can't be encoded.
func nameOfKey(key reflect.Value) string {
	if key.Kind() == reflect.String {
		return key.String()
	}
	marshaler, hasMethod := reflect.TypeAssert[encoding.TextMarshaler](key)
	switch {
	case hasMethod:
		text, _ := encodeSafely(marshaler.MarshalText)
		return string(text)
	case key.CanInt():
		return strconv.FormatInt(key.Int(), 10)
	case key.CanUint():
		return strconv.FormatUint(key.Uint(), 10)
	}
	return ""
}

// canLoseElements reports whether two lists or maps need a comparison of their elements. Plain numbers and strings
// that keep their type need none.
func canLoseElements(sent, back reflect.Value) bool {
	element := factsOf(sent.Type().Elem())
	return sent.Type() != back.Type() || isComposite(sent.Type()) || element.pointerHasEncoder || element.hasDecoder
}

func isList(v reflect.Value) bool { return v.Kind() == reflect.Slice || v.Kind() == reflect.Array }

// isComposite reports whether a value of a type can be a struct or an interface, or have one among its elements.
func isComposite(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Struct:
		return true
	case reflect.Slice, reflect.Array, reflect.Map:
		element := t.Elem().Kind()
		return element > reflect.Complex128 && element != reflect.String // the kinds up to there are booleans and numbers
	default:
		return false
	}
}

func isEmpty(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Invalid:
		return true
	case reflect.Slice, reflect.Map:
		return v.Len() == 0
	default:
		return v.IsZero()
	}
}
