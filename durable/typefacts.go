package durable

import (
	"encoding"
	"encoding/json"
	"reflect"
	"sync"

	"github.com/countersign/countersign/internal/jsonfields"
)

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
