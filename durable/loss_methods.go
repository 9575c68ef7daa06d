package durable

import (
	"bytes"
	"encoding/json"
	"reflect"
	"time"
)

// This file finds the losses of types that have their own methods for JSON or text. Only those methods know which
// fields are data. So the decoded value is encoded again, and [compareValues] compares the two encodings.

// compareMarshaler compares a value that encodes itself. back has the same type, or is invalid.
func (f *lossFinder) compareMarshaler(sent, back reflect.Value, at place, depth int) {
	facts := factsOf(sent.Type())
	if sentTime, isTime := asTime(sent); isTime { // the commonest such type, whose methods need no check
		if isEmpty(back) && !sentTime.IsZero() {
			f.noteEmpty(at)
		}
		return
	}
	if facts.isProtobuf || isIdentical(sent, back) {
		return
	}
	if sent.Kind() == reflect.Struct && back.IsValid() && back.IsZero() && !facts.hasDecoder {
		f.note(harmCertain, at, "comes back empty, because %v has no UnmarshalJSON", sent.Type())
		return
	}
	f.compareEmbedding(sent, back, depth)
	f.compareInterfaces(sent, back, at, depth)
	if !f.isNormalised {
		f.noteChange(compareEncodings(sent, back), at, sent.Type())
	}
}

// compareUnmarshaler compares a value that package json encodes, and that decodes itself.
func (f *lossFinder) compareUnmarshaler(sent, back reflect.Value, at place, depth int) {
	if isIdentical(sent, back) {
		return
	}
	change := compareEncodings(sent, back)
	parts := f.forParts()
	parts.isNormalised = f.isNormalised || change == valuesNormalised
	parts.compareParts(sent, back, at, depth)
	for _, l := range parts.lost {
		// The decoder may have moved the parts, so the encodings decide.
		if change != valuesKept && l.harm != harmCertain {
			l.harm = harmPossible
		}
		f.add(l)
	}
	if !f.isNormalised {
		f.noteChange(change, at, sent.Type())
	}
}

// noteChange notes the loss of a type whose own methods have changed its encoding, if the change is one.
func (f *lossFinder) noteChange(change encodingChange, at place, t reflect.Type) {
	switch change {
	case valuesLost:
		f.note(harmEmptied, at, "comes back with a value missing or empty: check its JSON name, and that UnmarshalJSON or "+
			"UnmarshalText of %v has a pointer receiver and reads all that is encoded", t)
	case valuesFewer:
		f.note(harmPossible, at, "comes back with fewer values, which is right only if %v merges or drops them on purpose", t)
	}
}

// compareEmbedding finds a usual slip: a struct has its encoder only because it embeds a type such as time.Time, so
// that its other fields are left out.
func (f *lossFinder) compareEmbedding(sent, back reflect.Value, depth int) {
	if !haveSameType(sent, back) || depth > maxLossDepth || !factsOf(sent.Type()).embedsEncoder {
		return
	}
	for _, field := range factsOf(sent.Type()).fields {
		at := place{sent.Type(), field.name}
		value, decoded := sent.Field(field.index), back.Field(field.index)
		switch {
		case field.isEmbeddedEncoder && (!isEmpty(decoded) || !value.CanInterface()):
			f.compareEmbedding(indirect(value), indirect(decoded), depth+1)
		case field.isEncoded && isEmpty(decoded):
			var inner lossFinder
			inner.compare(value, decoded, at, depth+1)
			if len(inner.lost) > 0 {
				f.add(embeddingLoss(at))
			}
		}
	}
}

// compareInterfaces looks into a value whose encoding is up to the user, only for what its interfaces lose: a struct
// that comes back as a map, and a rounded number. It follows no pointers, because they can lead to shared data.
func (f *lossFinder) compareInterfaces(sent, back reflect.Value, at place, depth int) {
	holder := sent
	if sent.Kind() == reflect.Interface {
		sent = sent.Elem()
	}
	if back.Kind() == reflect.Interface {
		back = back.Elem()
		switch value := indirect(sent); {
		case back.Kind() == reflect.Map && value.Kind() == reflect.Struct:
			f.add(f.lostType(holder, back, at))
			if f.types != nil && value.CanInterface() {
				f.compareEncoded(value, back, at, depth)
			}
		case back.Kind() == reflect.Float64 && value.IsValid() && !encodesItself(value) && isRounded(value):
			f.noteRounded(at)
		}
	}
	if !back.IsValid() || !isComposite(back.Type()) || depth > maxLossDepth {
		return
	}
	switch {
	case sent.Kind() == reflect.Struct && haveSameType(sent, back):
		for _, field := range factsOf(sent.Type()).fields {
			f.compareInterfaces(sent.Field(field.index), back.Field(field.index), place{sent.Type(), field.name}, depth+1)
		}
	case isList(sent) && isList(back):
		for i := range min(sent.Len(), back.Len()) {
			f.compareInterfaces(sent.Index(i), back.Index(i), at, depth+1)
		}
	case sent.Kind() == reflect.Map && back.Kind() == reflect.Map:
		isShared := sent.Pointer() == back.Pointer() // other goroutines may be writing to such a map
		if isShared || sent.Type().Key() != back.Type().Key() {
			return
		}
		for entry := back.MapRange(); entry.Next(); {
			f.compareInterfaces(sent.MapIndex(entry.Key()), entry.Value(), at, depth+1)
		}
	}
}

// An encodingChange says how the encoding of a decoded value differs from that of the original.
type encodingChange int

const (
	valuesKept encodingChange = iota
	valuesNormalised
	valuesFewer // a field has fewer values, as after a merge of two lines
	valuesLost  // all values of a field are missing, empty or zero
)

func compareEncodings(sent, back reflect.Value) encodingChange {
	first, err := marshalValue(sent)
	if err != nil {
		return valuesLost // the event was encoded, so package json has left this value out
	}
	second, err := marshalValue(back)
	if err != nil {
		return valuesLost // the encoder misses something that the original has
	}
	if bytes.Equal(first, second) {
		return valuesKept
	}
	before, after := parseJSON(first), parseJSON(second)
	zero := after
	if back.IsValid() && !back.IsZero() {
		zero = documentOf(reflect.New(sent.Type()).Elem())
	} else if isBlank(after) && !isBlank(before) {
		return valuesLost // nothing was decoded, so even a 0 or the keys of a set are a loss
	}
	change := compareValues(before, after, zero)
	if change != valuesLost {
		return change
	}
	keys := mapKeys{}
	keys.collect(sent, 0)
	keys.collect(back, 0)
	if compareValues(keys.remove(before), keys.remove(after), zero) == valuesLost {
		return valuesLost
	}
	return valuesFewer
}

// compareEncodedElements is [compareEncodings] for all elements of two lists or maps together, whatever their keys.
func compareEncodedElements(sent, back reflect.Value) encodingChange {
	documentsOf := func(collection reflect.Value) (documents []any) {
		for _, element := range collection.Seq2() {
			documents = append(documents, documentOf(element))
		}
		return documents
	}
	element := sent.Type().Elem()
	for element.Kind() == reflect.Pointer {
		element = element.Elem()
	}
	return compareValues(documentsOf(sent), documentsOf(back), documentOf(reflect.New(element).Elem()))
}

// documentOf returns the parsed encoding of a value, or nil if it has none, as a zero value may.
func documentOf(v reflect.Value) any {
	data, _ := marshalValue(v)
	return parseJSON(data)
}

// marshalValue encodes a part of an event with the methods that package json finds there. An invalid value is null.
func marshalValue(v reflect.Value) ([]byte, error) {
	if !v.IsValid() {
		return []byte("null"), nil
	}
	if v.CanAddr() {
		v = v.Addr()
	}
	return encodeSafely(func() ([]byte, error) { return json.Marshal(v.Interface()) })
}

// encodeSafely makes an error of a panic, because the user's encoder need not expect a value that was decoded wrongly.
func encodeSafely(encode func() ([]byte, error)) (data []byte, err error) {
	defer recoverAs(&err)
	return encode()
}

func haveSameType(a, b reflect.Value) bool { return a.IsValid() && b.IsValid() && a.Type() == b.Type() }

// isIdentical reports whether a value has come back exactly, which saves encoding it again.
func isIdentical(sent, back reflect.Value) bool {
	if !back.IsValid() {
		return false
	}
	if sent.CanAddr() && back.CanAddr() { // Interface would copy the values
		sent, back = sent.Addr(), back.Addr()
	}
	return reflect.DeepEqual(sent.Interface(), back.Interface())
}

// asTime returns the time in v, unless v is something else or an unexported field.
func asTime(v reflect.Value) (t time.Time, isTime bool) {
	if v.Kind() != reflect.Struct || !v.CanInterface() {
		return t, false
	}
	return reflect.TypeAssert[time.Time](v)
}
