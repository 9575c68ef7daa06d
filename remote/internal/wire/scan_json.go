package wire

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/countersign/countersign"
)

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
