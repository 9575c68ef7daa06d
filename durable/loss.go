package durable

import (
	"bytes"
	"context"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/countersign/countersign/internal/jsonfields"
	"github.com/countersign/countersign/internal/jsonvalue"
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

// typeFacts say how package json treats a type. The search for losses needs them for each value of each event, and
// package reflect is slow to compute them.
type typeFacts struct {
	hasEncoder        bool // MarshalJSON or MarshalText
	pointerHasEncoder bool
	hasDecoder        bool // UnmarshalJSON or UnmarshalText
	isProtobuf        bool // a generated message, whose unexported fields are only caches
	embedsEncoder     bool // an embedded field has an encoder, which may be the one that the struct has

	fields    []fieldFacts          // those of a struct that are meant to be stored
	ambiguous []reflect.StructField // see [jsonfields.Ambiguous]
}

type fieldFacts struct {
	name              string
	index             int
	isEncoded         bool // package json looks at the field
	isEmbeddedEncoder bool
	isPromoting       bool // an embedded struct whose fields are encoded in its place
}

// knownFacts has the *[typeFacts] of each reflect.Type that has occurred in an event or a payload.
var knownFacts sync.Map

// noFacts are those of the predeclared types, and of slices and maps without a name.
var noFacts typeFacts

func factsOf(t reflect.Type) *typeFacts {
	if t.Kind() != reflect.Struct && t.PkgPath() == "" {
		return &noFacts
	}
	facts, isKnown := knownFacts.Load(t)
	if !isKnown {
		facts, _ = knownFacts.LoadOrStore(t, newTypeFacts(t))
	}
	return facts.(*typeFacts)
}

func newTypeFacts(t reflect.Type) *typeFacts {
	pointer := reflect.PointerTo(t)
	facts := &typeFacts{
		hasEncoder:        hasEncoder(t),
		pointerHasEncoder: hasEncoder(pointer),
		hasDecoder:        implements[json.Unmarshaler](pointer) || implements[encoding.TextUnmarshaler](pointer),
	}
	if t.Kind() != reflect.Struct {
		return facts
	}
	facts.isProtobuf = implements[interface{ ProtoMessage() }](pointer)
	facts.ambiguous = jsonfields.Ambiguous(t)
	for field := range t.Fields() {
		if field.Name == "_" || field.Tag.Get("json") == "-" {
			continue
		}
		isEmbeddedEncoder := field.Anonymous && (hasEncoder(field.Type) || hasEncoder(reflect.PointerTo(field.Type)))
		facts.embedsEncoder = facts.embedsEncoder || isEmbeddedEncoder
		facts.fields = append(facts.fields, fieldFacts{
			name: field.Name, index: field.Index[0], isEncoded: isEncoded(field),
			isEmbeddedEncoder: isEmbeddedEncoder, isPromoting: jsonfields.IsPromoting(field),
		})
	}
	return facts
}

func implements[I any](t reflect.Type) bool { return t.Implements(reflect.TypeFor[I]()) }

func hasEncoder(t reflect.Type) bool {
	return implements[json.Marshaler](t) || implements[encoding.TextMarshaler](t)
}

// isEncoded reports whether package json looks at a field. It also takes the fields of an embedded struct of an
// unexported type.
func isEncoded(field reflect.StructField) bool {
	t := field.Type
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return field.IsExported() || field.Anonymous && t.Kind() == reflect.Struct
}

// encodesItself reports whether v is a protobuf message, or package json calls a method of it. For a method with a
// pointer receiver, that needs the address, which a value in a map or an interface lacks. v is no pointer.
func encodesItself(v reflect.Value) bool {
	facts := factsOf(v.Type())
	return facts.isProtobuf || facts.hasEncoder || facts.pointerHasEncoder && v.CanAddr()
}

// Some values have no decoded copy to compare with: a payload, which need not be decodable, and a struct in an
// interface. For these, the functions below find what package json leaves out of the encoding.

// marshalWhole is [json.Marshal] with an error for a value that the encoding lacks.
func marshalWhole(v any) ([]byte, error) {
	data, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	var f lossFinder
	f.noteDropped(reflect.ValueOf(v), 0)
	const eventHasName = false
	if err := checkRefused(f.lost, eventHasName); err != nil {
		return nil, err
	}
	return data, nil
}

func unexportedLoss(at place) loss {
	const text = " is not exported, so it is not stored: export it, give its type MarshalJSON and UnmarshalJSON, " +
		"or tag it or a field around it with `json:\"-\"`"
	return loss{text: at.String() + text, harm: harmCertain}
}

func embeddingLoss(at place) loss {
	const text = " is not stored, because an embedded type encodes the whole struct: give that type a field name"
	return loss{text: at.String() + text, harm: harmCertain}
}

// noteDropped notes the values in v that package json does not encode, unless a decoder computes them again.
func (f *lossFinder) noteDropped(v reflect.Value, depth int) {
	v = indirect(v)
	if !v.IsValid() || !isComposite(v.Type()) || depth > maxLossDepth {
		return
	}
	parts := f.forParts()
	switch {
	case encodesItself(v):
		parts.noteBesideEncoder(v)
	case v.Kind() == reflect.Struct:
		parts.noteAmbiguous(v)
		parts.noteDroppedFields(v, depth)
	default:
		for _, element := range v.Seq2() {
			parts.noteDropped(element, depth+1)
		}
	}
	if len(parts.lost) > 0 && !isRestored(v, depth) {
		for _, l := range parts.lost {
			f.add(l)
		}
	}
}

func (f *lossFinder) noteDroppedFields(v reflect.Value, depth int) {
	for _, field := range factsOf(v.Type()).fields {
		switch value := v.Field(field.index); {
		case isEmpty(value):
		case !field.isEncoded:
			f.add(unexportedLoss(place{v.Type(), field.name}))
		case !field.isPromoting:
			f.noteDropped(value, depth+1)
		case depth < maxLossDepth && !factsOf(indirect(value).Type()).isProtobuf:
			f.noteDroppedFields(indirect(value), depth+1)
		}
	}
}

// noteAmbiguous notes the fields of a struct that are left out because they share their JSON name.
func (f *lossFinder) noteAmbiguous(v reflect.Value) {
	for _, field := range factsOf(v.Type()).ambiguous {
		if value, err := v.FieldByIndexErr(field.Index); err == nil && !isEmpty(value) {
			f.note(harmCertain, place{v.Type(), field.Name}, "is not stored, because another field has the same JSON name")
		}
	}
}

// noteBesideEncoder is [lossFinder.compareEmbedding] without a decoded copy. A struct that has exactly the encoding of
// an embedded field has lost its other fields.
func (f *lossFinder) noteBesideEncoder(v reflect.Value) {
	facts := factsOf(v.Type())
	if !facts.embedsEncoder || !v.CanInterface() {
		return
	}
	for _, embedded := range facts.fields {
		if !embedded.isEmbeddedEncoder {
			continue
		}
		for _, other := range facts.fields {
			isSet := other.index != embedded.index && other.isEncoded && !isEmpty(v.Field(other.index))
			if isSet && haveSameEncoding(v, v.Field(embedded.index)) {
				f.add(embeddingLoss(place{v.Type(), other.name}))
			}
		}
	}
}

func haveSameEncoding(a, b reflect.Value) bool {
	first, errOfFirst := marshalValue(a)
	second, errOfSecond := marshalValue(b)
	return errOfFirst == nil && errOfSecond == nil && bytes.Equal(first, second)
}

// isRestored reports whether v has a decoder of its own that computes what the encoding lacks, such as a cache.
func isRestored(v reflect.Value, depth int) bool {
	if !factsOf(v.Type()).hasDecoder || !v.CanInterface() {
		return false
	}
	back := reflect.New(v.Type())
	data, err := marshalValue(v)
	if err != nil || json.Unmarshal(data, back.Interface()) != nil {
		return false
	}
	var f lossFinder
	f.compare(v, back, place{owner: v.Type()}, depth)
	const eventHasName = false
	return checkRefused(f.lost, eventHasName) == nil
}
