package durable

import (
	"context"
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
//   - A value comes back missing or empty, such as that of an unexported field.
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

// A loss is something that an event has and its decoded copy lacks. The built-in codecs refuse an event for the losses
// that [loss.isRefused] names, and log the others, because correct programs have them.
type loss struct {
	text string
	harm harm

	// isStructural marks a struct in an interface or an empty value that was reached through nothing but fields, lists
	// and plain keys, where no encoder of the user's has a say.
	isStructural bool
}

// A harm says how sure it is that a loss destroys data.
type harm int

const (
	harmPossible harm = iota // a correct program can have this loss, such as the type of a time in a map[string]any
	harmEmptied              // a type's own methods have emptied a value: certain, unless other elements keep theirs
	harmMissing              // a value comes back empty: certain, unless a decoder of the user's is at work around it
	harmCertain              // such as a wrapped event's type, a number's digits or an unexported field
)

// isRefused reports whether a built-in codec refuses an event with this loss. An event has a name if [Types] stores it
// and the machine's Event is an interface.
func (l loss) isRefused(eventHasName bool) bool {
	return l.harm != harmPossible || eventHasName && l.isStructural
}

// checkRefused returns the error for the first loss that is refused.
func checkRefused(lost []loss, eventHasName bool) error {
	for _, l := range lost {
		if l.isRefused(eventHasName) {
			return errors.New(l.text)
		}
	}
	return nil
}

// logLosses logs each loss once.
func logLosses(ctx context.Context, lost []loss, attributes ...any) {
	for _, l := range lost {
		warnOnce(ctx, "durable: an event is stored without some of its data", l.text, attributes...)
	}
}

// findLosses compares an event with its decoded copy. The texts have types and fields, but no values.
func findLosses(sent, back reflect.Value, types *typeCodec) []loss {
	event, decoded := indirect(sent), indirect(back)
	if !event.IsValid() {
		return nil
	}
	f := lossFinder{types: types}
	if t := event.Type(); decoded.IsValid() && decoded.Type() != t {
		const text = "the event's type %v comes back as %v: use the codec of durable.Types for events of several types"
		l := loss{text: fmt.Sprintf(text, t, decoded.Type())}
		if t.Kind() == reflect.Struct || t.Kind() != reflect.Map && isDeclared(t) {
			l.harm = harmCertain
		}
		f.add(l)
	}
	f.compare(event, decoded, place{owner: event.Type()}, 0)
	return f.lost
}

// isDeclared reports whether a type has a name of its own, and is not one in which package json keeps a document.
func isDeclared(t reflect.Type) bool { return t.PkgPath() != "" && t.PkgPath() != "encoding/json" }

// indirect follows pointers and interfaces. The result is invalid if one is nil.
func indirect(v reflect.Value) reflect.Value {
	for v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		v = v.Elem()
	}
	return v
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
	types        *typeCodec // nil for any other codec
	isNormalised bool       // the walk is inside a value that its own decoder has rearranged without a loss
}

// forParts returns an empty finder for the parts of a value, whose losses the caller weighs before it adds them.
func (f *lossFinder) forParts() lossFinder {
	return lossFinder{types: f.types, isNormalised: f.isNormalised}
}

func (f *lossFinder) add(l loss) {
	if !slices.Contains(f.lost, l) {
		f.lost = append(f.lost, l)
	}
}

func (f *lossFinder) note(h harm, at place, format string, args ...any) {
	f.add(loss{text: at.String() + " " + fmt.Sprintf(format, args...), harm: h})
}

func (f *lossFinder) noteEmpty(at place) {
	if !f.isNormalised {
		text := at.String() + " comes back empty: check its JSON name and its methods"
		f.add(loss{text: text, harm: harmMissing, isStructural: true})
	}
}

func (f *lossFinder) noteRounded(at place) {
	f.note(harmCertain, at, "has a number that comes back rounded: give it a concrete type, or keep a whole document as json.RawMessage")
}

// lostType returns the loss of a value in the interface holder that comes back as another type.
func (f *lossFinder) lostType(holder, back reflect.Value, at place) loss {
	l := loss{text: fmt.Sprintf("%v has a %v, which comes back as %v: ", at, indirect(holder).Type(), back.Type())}
	if f.holdsEvent(holder) {
		l.text += lostTypeRemedy
		l.harm = harmCertain
	} else {
		l.text += "give it a concrete type"
	}
	return l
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
		f.noteDropped(sent, depth)
		l := f.lostType(holder, back, at)
		l.isStructural = true
		f.add(l)
		f.compareEncoded(sent, back, at, depth)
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

// holdsEvent reports whether v has an event, which need not be a struct. The signs of an event are a name in [Types],
// and a declared interface around it: that of Types, if there is such a codec.
func (f *lossFinder) holdsEvent(v reflect.Value) bool {
	held := indirect(v).Type()
	switch {
	case held.Kind() == reflect.Struct && f.types != nil:
		hasName := f.types.names[held] != "" || f.types.names[reflect.PointerTo(held)] != ""
		return hasName || v.Type() == f.types.event && v.Type().Name() != ""
	case v.Kind() != reflect.Interface, !isDeclared(held):
		return false
	case f.types == nil: // a value with a text form, such as a time or a UUID, is an attribute and no event
		return v.Type().Name() != "" && !implements[encoding.TextMarshaler](reflect.PointerTo(held))
	}
	return f.types.names[v.Elem().Type()] != ""
}

// compareUntyped compares a value in an interface with the float, string, slice or map that package json makes of it.
func (f *lossFinder) compareUntyped(sent, back reflect.Value, at place, depth int) {
	switch {
	case isEmpty(sent) && sent.Kind() != reflect.Array: // the structs in a zero array still have a type to lose
	case encodesItself(sent):
		f.compareEncoded(sent, back, at, depth)
	case back.Kind() == reflect.Float64 && isRounded(sent):
		f.noteRounded(at)
	case back.Kind() == reflect.Float64 && sent.Type() == reflect.TypeFor[json.Number](): // "0" is no empty string
	default:
		f.compareParts(sent, back, at, depth)
	}
}

// compareEncoded looks for rounded numbers in a value whose parts are known only from its encoding.
func (f *lossFinder) compareEncoded(sent, back reflect.Value, at place, depth int) {
	if data, err := marshalValue(sent); err == nil {
		parts := lossFinder{lost: f.lost, isNormalised: true} // a set can have another order in each encoding
		parts.compare(reflect.ValueOf(parseJSON(data)), back, at, depth+1)
		f.lost = parts.lost
	}
}

// compareParts compares the fields or elements of a value that is not empty.
func (f *lossFinder) compareParts(sent, back reflect.Value, at place, depth int) {
	switch {
	case sent.Kind() == reflect.Struct && back.IsValid():
		f.compareFields(sent, back, depth)
	case isEmpty(back) && back.Kind() != reflect.Array: // an array can have nothing but empty elements
		f.noteEmpty(at)
	case sent.Kind() == reflect.Map && back.Kind() == reflect.Map,
		isList(sent) && isList(back) && (canLoseElements(sent, back) || isEmpty(back)):
		f.compareElements(sent, back, at, depth)
	}
}

// compareElements compares two lists or two maps. If a type's own methods empty some of the elements and keep others,
// they may have meant that, as when they round an amount or drop an invalid address.
func (f *lossFinder) compareElements(sent, back reflect.Value, at place, depth int) {
	elements := f.forParts()
	if sent.Kind() == reflect.Map {
		elements.compareEntries(sent, back, at, depth)
	} else {
		for i := range min(sent.Len(), back.Len()) {
			elements.compare(sent.Index(i), back.Index(i), at, depth+1)
		}
	}
	for _, l := range elements.lost {
		if l.harm == harmEmptied && sent.Len() > 1 && compareEncodedElements(sent, back) != valuesLost {
			l.harm = harmPossible
		}
		l.isStructural = l.isStructural && isComposite(sent.Type())
		f.add(l)
	}
}

func (f *lossFinder) compareFields(sent, back reflect.Value, depth int) {
	for _, field := range factsOf(sent.Type()).fields {
		at := place{sent.Type(), field.name}
		value, decoded := sent.Field(field.index), back.Field(field.index)
		if field.isEncoded {
			f.compare(value, decoded, at, depth+1)
		} else if !isEmpty(value) && isEmpty(decoded) { // UnmarshalJSON may have computed it
			f.add(unexportedLoss(at))
		}
	}
}

// compareEntries compares two maps. In an interface, back has another type than sent.
func (f *lossFinder) compareEntries(sent, back reflect.Value, at place, depth int) {
	keyType := sent.Type().Key()
	hasSameKeyType := keyType == back.Type().Key()
	if hasSameKeyType && factsOf(keyType).hasDecoder {
		if zero := reflect.Zero(keyType); back.MapIndex(zero).IsValid() && !sent.MapIndex(zero).IsValid() {
			h := harmPossible
			if back.Len() == 1 { // no other key is left
				h = harmCertain
			}
			f.note(h, at, "has a key that comes back empty: check the methods of %v", keyType)
		}
	}
	if !canLoseElements(sent, back) {
		return
	}
	var byName map[string]reflect.Value // for keys that don't come back equal, such as times
	underOtherKeys := f.forParts()
	for entry := sent.MapRange(); entry.Next(); {
		var decoded reflect.Value
		finder := f
		if hasSameKeyType {
			decoded = back.MapIndex(entry.Key())
		}
		if !decoded.IsValid() {
			if byName == nil {
				byName = entriesByName(back)
			}
			decoded = byName[nameOfKey(entry.Key())]
			finder = &underOtherKeys
		}
		if decoded.IsValid() {
			finder.compare(entry.Value(), decoded, at, depth+1)
		} else { // a decoder has normalised the key
			f.noteDropped(entry.Value(), depth+1)
		}
	}
	for _, l := range underOtherKeys.lost {
		l.isStructural = false
		f.add(l)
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
