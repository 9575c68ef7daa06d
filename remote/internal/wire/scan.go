package wire

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// The server scans a request before it decodes it. An empty message takes two or three bytes of a request and some hundred in
// memory, so its lists must be counted before anything is allocated. The scan also finds unknown fields. No request contains its
// own type, so the scan's depth is bounded by store.proto.

// MaxItems is more than the messages and list items of the largest valid request: an append in which each event has all its tags.
// The limit of each list is not enough, because the binary format joins the lists of a message that is sent several times.
const MaxItems = 2 * eventlog.MaxEvents * eventlog.MaxTags

// An itemCount counts the messages and list items of a request.
type itemCount int

func (c *itemCount) add() error {
	*c++
	if *c > MaxItems {
		return &countersign.LimitError{Field: "request", Unit: "items", Limit: MaxItems, Actual: int64(*c)}
	}
	return nil
}

// listLimit returns the greatest length of a list or a map, as store.proto states it.
func listLimit(field protoreflect.FieldDescriptor) int {
	switch field.Name() {
	case "tags", "event_types", "concurrency_scopes", "reasons":
		return 100
	}
	return 1_000
}

func checkListLength(field protoreflect.FieldDescriptor, length int) error {
	limit := listLimit(field)
	if length <= limit {
		return nil
	}
	name := strings.ReplaceAll(string(field.Name()), "_", " ")
	return &countersign.LimitError{Field: name, Unit: "items", Limit: int64(limit), Actual: int64(length)}
}

// unknownField refuses a field, which is named by its quoted name or its number.
func unknownField(message protoreflect.MessageDescriptor, field string) error {
	return &countersign.MalformedError{
		Field:  fmt.Sprintf("field %s of %s", field, message.Name()),
		Reason: reasonUnknownField,
	}
}

// reasonUnknownField must stay as it is, because clients recognise it.
const reasonUnknownField = "is unknown to this server: correct it, leave it out, or upgrade the server"

// UnknownField returns the field for which a server has refused a request, because it does not know it.
func UnknownField(err error) (field string, ok bool) {
	malformed, ok := errors.AsType[*countersign.MalformedError](err)
	if !ok || malformed.Reason != reasonUnknownField {
		return "", false
	}
	return malformed.Field, true
}

// A binaryScanner checks the fields and the lengths of lists in a binary request.
type binaryScanner struct{ items itemCount }

func (s *binaryScanner) message(data []byte, message protoreflect.MessageDescriptor) error {
	fields := message.Fields()
	lengths := map[protowire.Number]int{}
	for len(data) > 0 {
		field, value, rest, err := nextField(data, message)
		if err != nil {
			return err
		}
		data = rest
		isRepeated := field.Cardinality() == protoreflect.Repeated
		if isRepeated {
			lengths[field.Number()]++
			if lengths[field.Number()] > listLimit(field) {
				continue // only count the rest, for the error
			}
		}
		if isRepeated || field.Message() != nil {
			if err := s.item(value, field); err != nil {
				return err
			}
		}
	}
	for number, length := range lengths {
		if err := checkListLength(fields.ByNumber(number), length); err != nil {
			return err
		}
	}
	return nil
}

func (s *binaryScanner) item(value []byte, field protoreflect.FieldDescriptor) error {
	if err := s.items.add(); err != nil || field.Message() == nil {
		return err
	}
	content, _ := protowire.ConsumeBytes(value) // nextField has checked it
	return s.message(content, field.Message())
}

// nextField splits off the first field of data. It refuses a known field with the wrong wire type too, which package proto would
// skip as an unknown one.
func nextField(data []byte, message protoreflect.MessageDescriptor) (field protoreflect.FieldDescriptor, value, rest []byte, err error) {
	number, wireType, size := protowire.ConsumeTag(data)
	if size < 0 {
		return nil, nil, nil, unreadable(protowire.ParseError(size))
	}
	data = data[size:]
	field = message.Fields().ByNumber(number)
	if field == nil {
		return nil, nil, nil, unknownField(message, fmt.Sprint(number))
	}
	if wireType != wireTypeOf(field) {
		name := fmt.Sprintf("field %q of %s", field.Name(), message.Name())
		return nil, nil, nil, &countersign.MalformedError{Field: name, Reason: "has the wrong type: generate the client from store.proto"}
	}
	size = protowire.ConsumeFieldValue(number, wireType, data)
	if size < 0 {
		return nil, nil, nil, unreadable(protowire.ParseError(size))
	}
	return field, data[:size], data[size:], nil
}

// wireTypeOf knows the types that requests have: none has a number of fixed size, or a list of numbers.
func wireTypeOf(field protoreflect.FieldDescriptor) protowire.Type {
	switch field.Kind() {
	case protoreflect.StringKind, protoreflect.BytesKind, protoreflect.MessageKind:
		return protowire.BytesType
	}
	return protowire.VarintType
}

// isJSONText reports whether store.proto marks a field as "JSON text".
func isJSONText(field protoreflect.FieldDescriptor) bool {
	switch field.Name() {
	case "payload", "schema", "content", "response":
		return true
	}
	return false
}

// scanJSON checks the fields and the lengths of lists in a request, and returns it with each unquoted JSON text in quotes. If there
// is none, it returns data itself. An empty request is an empty message. items is the number of list items.
//
// The scan only follows the structure. protojson reads the result afterwards, and refuses whatever else is wrong.
func scanJSON(data []byte, message protoreflect.MessageDescriptor) (quoted []byte, items int, _ error) {
	if len(data) == 0 {
		return []byte("{}"), 0, nil
	}
	s := jsonScanner{data: data}
	if err := s.message(message); err != nil {
		return nil, 0, err
	}
	if s.quoted == nil {
		return data, int(s.items), nil
	}
	return append(s.quoted, data[s.copied:]...), int(s.items), nil
}

type jsonScanner struct {
	data  []byte
	pos   int // of the next byte to read
	items itemCount

	checksValues bool // which is slow, and only serves to explain a refusal

	quoted []byte // data[:copied] with its JSON texts in quotes; nil until one needs them
	copied int
}

func (s *jsonScanner) message(message protoreflect.MessageDescriptor) error {
	return s.members(func(key []byte) error {
		field, err := s.fieldOf(message, key)
		if err != nil {
			return err
		}
		switch next := s.peek(); {
		case field.IsList() && next == '[':
			return s.list(field)
		case field.IsMap() && next == '{':
			return s.entries(field)
		case isJSONText(field) && next != '"' && next != 'n': // null is an absent field, as everywhere
			return s.quoteValue(field)
		}
		return s.value(field, false)
	})
}

// fieldOf looks up a key, which has its quotes. A field has two names, as in orderKey and order_key.
func (s *jsonScanner) fieldOf(message protoreflect.MessageDescriptor, key []byte) (protoreflect.FieldDescriptor, error) {
	name := string(key[1 : len(key)-1])
	if bytes.IndexByte(key, '\\') >= 0 {
		var unescaped string
		if json.Unmarshal(key, &unescaped) != nil {
			return nil, s.syntaxError()
		}
		name = unescaped
	}
	if field := message.Fields().ByJSONName(name); field != nil {
		return field, nil
	}
	if field := message.Fields().ByTextName(name); field != nil {
		return field, nil
	}
	return nil, unknownField(message, fmt.Sprintf("%.80q", name))
}

// value reads the value of a field, or one item of a list or a map.
func (s *jsonScanner) value(field protoreflect.FieldDescriptor, isItem bool) error {
	if s.checksValues && (s.peek() != '{' || !isObject(field) || field.IsList() && !isItem) {
		return s.checkValue(field, isItem)
	}
	if field.Message() == nil || field.IsMap() || s.peek() != '{' {
		return s.skipValue()
	}
	return s.message(field.Message())
}

func (s *jsonScanner) list(field protoreflect.FieldDescriptor) error {
	length := 0
	err := s.sequence('[', ']', func() error {
		length++
		return s.item(field, length > listLimit(field))
	})
	return cmp.Or(err, checkListLength(field, length))
}

func (s *jsonScanner) entries(field protoreflect.FieldDescriptor) error {
	length := 0
	err := s.members(func([]byte) error {
		length++
		return s.item(field.MapValue(), length > listLimit(field))
	})
	return cmp.Or(err, checkListLength(field, length))
}

// item reads a value of a list or a map. Those beyond the limit are only counted, for the error.
func (s *jsonScanner) item(field protoreflect.FieldDescriptor, isSurplus bool) error {
	if isSurplus {
		return s.skipValue()
	}
	if err := s.items.add(); err != nil {
		return err
	}
	return s.value(field, true)
}

// members reads an object. It calls readValue before each value, with the key in its quotes.
func (s *jsonScanner) members(readValue func(key []byte) error) error {
	return s.sequence('{', '}', func() error {
		if s.peek() != '"' {
			return s.syntaxError()
		}
		start := s.pos
		if err := s.skipString(); err != nil {
			return err
		}
		key := s.data[start:s.pos]
		if !s.take(':') {
			return s.syntaxError()
		}
		return readValue(key)
	})
}

// sequence reads two brackets, and the items between them that commas separate.
func (s *jsonScanner) sequence(opening, closing byte, readItem func() error) error {
	if !s.take(opening) {
		return s.syntaxError()
	}
	if s.take(closing) {
		return nil
	}
	for {
		if err := readItem(); err != nil {
			return err
		}
		if s.take(closing) {
			return nil
		}
		if !s.take(',') {
			return s.syntaxError()
		}
	}
}

// quoteValue replaces the next value by a string that has exactly its bytes.
func (s *jsonScanner) quoteValue(field protoreflect.FieldDescriptor) error {
	start := s.pos
	if err := s.skipValue(); err != nil {
		return err
	}
	value := s.data[start:s.pos]
	if !json.Valid(value) {
		return &countersign.MalformedError{Field: string(field.Name()), Reason: "is not JSON, or is nested too deeply"}
	}
	if s.quoted == nil {
		s.quoted = make([]byte, 0, len(s.data)+len(s.data)/4)
	}
	s.quoted = append(s.quoted, s.data[s.copied:start]...)
	s.quoted = appendQuoted(s.quoted, value)
	s.copied = s.pos
	return nil
}

// appendQuoted escapes the only bytes of valid JSON that a string can't have.
func appendQuoted(dst, value []byte) []byte {
	dst = append(dst, '"')
	for _, c := range value {
		switch c {
		case '"', '\\':
			dst = append(dst, '\\', c)
		case '\n':
			dst = append(dst, `\n`...)
		case '\r':
			dst = append(dst, `\r`...)
		case '\t':
			dst = append(dst, `\t`...)
		default:
			dst = append(dst, c)
		}
	}
	return append(dst, '"')
}

// skipValue finds the end of a value. It counts brackets instead of recursing, so any depth is harmless.
func (s *jsonScanner) skipValue() error {
	switch s.peek() {
	case '"':
		return s.skipString()
	case '{', '[':
		return s.skipBrackets()
	}
	size := bytes.IndexAny(s.data[s.pos:], ",}] \t\r\n")
	if size <= 0 {
		return s.syntaxError()
	}
	s.pos += size
	return nil
}

func (s *jsonScanner) skipBrackets() error {
	for depth := 0; s.pos < len(s.data); {
		switch s.data[s.pos] {
		case '"':
			if err := s.skipString(); err != nil {
				return err
			}
			continue
		case '{', '[':
			depth++
		case '}', ']':
			depth--
		}
		s.pos++
		if depth == 0 {
			return nil
		}
	}
	return s.syntaxError()
}

func (s *jsonScanner) skipString() error {
	for i := s.pos + 1; i < len(s.data); i++ {
		switch s.data[i] {
		case '\\':
			i++
		case '"':
			s.pos = i + 1
			return nil
		}
	}
	return s.syntaxError()
}

// peek skips white space, and returns the next byte, or 0 at the end.
func (s *jsonScanner) peek() byte {
	for ; s.pos < len(s.data); s.pos++ {
		switch c := s.data[s.pos]; c {
		case ' ', '\t', '\r', '\n':
		default:
			return c
		}
	}
	return 0
}

// take reads c if it comes next.
func (s *jsonScanner) take(c byte) bool {
	if s.peek() != c {
		return false
	}
	s.pos++
	return true
}

func (s *jsonScanner) syntaxError() error {
	return &countersign.MalformedError{Field: "request", Reason: fmt.Sprintf("is not a JSON object: the syntax is wrong at byte %d", s.pos)}
}

// findWrongValue returns a refusal that names the first field whose value has the wrong form, or nil. It is for a request that
// protojson has refused, whose errors often have only a position, and never say what is expected.
func findWrongValue(data []byte, message protoreflect.MessageDescriptor) error {
	s := jsonScanner{data: data, checksValues: true}
	return s.message(message)
}

// checkValue reads one value that is no list, no map and no object of store.proto, and refuses it if the field can't have it.
func (s *jsonScanner) checkValue(field protoreflect.FieldDescriptor, isItem bool) error {
	isString := s.peek() == '"'
	start := s.pos
	if err := s.skipValue(); err != nil {
		return err
	}
	value := s.data[start:s.pos]
	if string(value) == "null" && !isItem {
		return nil
	}
	probe, form := formOf(field)
	switch {
	case field.IsList() && !isItem:
		probe, form = nil, "an array"
	case field.Kind() == protoreflect.StringKind && isString:
		form = "valid Unicode, without half a surrogate pair or a bare control character"
	}
	if probe != nil && protojson.Unmarshal(value, probe) == nil {
		return nil
	}
	return &countersign.MalformedError{
		Field:  fmt.Sprintf("field %q of %s", field.JSONName(), field.ContainingMessage().Name()),
		Reason: fmt.Sprintf("must be %s, but is %s", form, cutText(string(value), 80)),
	}
}

// formOf describes the values of a field. The probe is a message with the same form in JSON, or nil if that form is an object.
func formOf(field protoreflect.FieldDescriptor) (probe proto.Message, form string) {
	switch field.Kind() {
	case protoreflect.StringKind:
		return &wrapperspb.StringValue{}, "a string"
	case protoreflect.BoolKind:
		return &wrapperspb.BoolValue{}, "true or false"
	case protoreflect.Int32Kind:
		return &wrapperspb.Int32Value{}, "an integer of 32 bits"
	case protoreflect.Int64Kind:
		return &wrapperspb.Int64Value{}, "an integer of 64 bits"
	case protoreflect.Uint32Kind:
		return &wrapperspb.UInt32Value{}, "an unsigned integer of 32 bits"
	case protoreflect.Uint64Kind:
		return &wrapperspb.UInt64Value{}, "an unsigned integer of 64 bits"
	default:
	}
	if message := field.Message(); message != nil {
		switch message.FullName() {
		case "google.protobuf.Duration":
			return &durationpb.Duration{}, `a string with seconds, such as "300s" or "0.5s"`
		case "google.protobuf.Timestamp":
			return &timestamppb.Timestamp{}, `a string with a time and its zone, such as "2030-01-31T08:00:00Z"`
		}
	}
	return nil, "an object"
}

// isObject reports whether JSON writes the values of a field as objects.
func isObject(field protoreflect.FieldDescriptor) bool {
	probe, _ := formOf(field)
	return probe == nil
}
