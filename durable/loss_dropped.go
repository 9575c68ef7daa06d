package durable

import (
	"bytes"
	"encoding/json"
	"reflect"
)

// This file finds the values that package json leaves out of an encoding, where there is no decoded copy to compare
// with. That is so for a payload, which need not be decodable, and for a struct in an interface.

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
