package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// A jsonReader reads a JSON file that has secrets. [json.Unmarshal] would accept a key twice or in another case, take null for any
// value, and quote the file in errors that name no line.
type jsonReader struct {
	text    []byte // valid JSON
	decoder *json.Decoder
}

// A field is a key of an object.
type field struct {
	name       string
	read       func() error // reads its value
	isOptional bool
}

func newJSONReader(content []byte) (*jsonReader, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), content) // Windows PowerShell saves UTF-16
	switch {
	case err != nil:
		return nil, err
	case len(bytes.TrimSpace(text)) == 0:
		return nil, errors.New("the file is empty")
	case !utf8.Valid(text):
		return nil, errors.New("the file is not in UTF-8")
	}
	if syntax, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(text, new(json.RawMessage))); ok {
		return nil, fmt.Errorf("line %d: this is not JSON: look for a comment, or a missing or extra comma, quote or bracket", lineAt(text, syntax.Offset-1))
	}
	return &jsonReader{text: text, decoder: json.NewDecoder(bytes.NewReader(text))}, nil
}

func lineAt(text []byte, offset int64) int { return 1 + bytes.Count(text[:offset], []byte("\n")) }

// quote returns a word of the file for an error, unless it is long enough to be a misplaced token.
func quote(word string) string {
	if len(word) >= shortestToken {
		return notShown
	}
	return strconv.Quote(word)
}

// errorf returns an error about what was read last.
func (r *jsonReader) errorf(format string, args ...any) error {
	return fmt.Errorf("line %d: %s", lineAt(r.text, r.decoder.InputOffset()), fmt.Sprintf(format, args...))
}

// readValue reads a string or a boolean. problem is the error for anything else.
func readValue[T string | bool](r *jsonReader, problem string) (T, error) {
	token, _ := r.decoder.Token() // nil after an error
	value, ok := token.(T)
	if !ok {
		return value, r.errorf("%s", problem)
	}
	return value, nil
}

// skip reads a bracket, and reports whether it was that one.
func (r *jsonReader) skip(bracket json.Delim) bool {
	token, _ := r.decoder.Token() // nil after an error
	return token == bracket
}

// isAtList reports whether the value of the key that was read last is a list.
func (r *jsonReader) isAtList() bool {
	return bytes.HasPrefix(bytes.TrimLeft(r.text[r.decoder.InputOffset():], ": \t\r\n"), []byte("["))
}

func (r *jsonReader) object(what string, fields ...field) error {
	var names []string
	for _, f := range fields {
		names = append(names, f.name)
	}
	if !r.skip('{') {
		return r.errorf("%s must be an object with the keys %q", what, names)
	}
	seen := map[string]bool{}
	for r.decoder.More() {
		name, err := readValue[string](r, "a key must be a string")
		if err != nil {
			return err
		}
		index := slices.Index(names, name)
		switch {
		case index < 0:
			return r.errorf("%s has the unknown key %s: use %q", what, quote(name), names)
		case seen[name]:
			return r.errorf("%s has the key %q twice", what, name)
		}
		seen[name] = true
		if err := fields[index].read(); err != nil {
			return err
		}
	}
	r.skip('}')
	for _, f := range fields {
		if !seen[f.name] && !f.isOptional {
			return r.errorf("%s lacks the key %q", what, f.name)
		}
	}
	return nil
}

func (r *jsonReader) list(name string, readItem func() error) error {
	if !r.skip('[') {
		return r.errorf("%q must be a list, in [ and ]", name)
	}
	for r.decoder.More() {
		if err := readItem(); err != nil {
			return err
		}
	}
	r.skip(']')
	return nil
}

// filledList is list for one that must not be empty.
func (r *jsonReader) filledList(name string, readItem func() error) error {
	isEmpty := true
	err := r.list(name, func() error {
		isEmpty = false
		return readItem()
	})
	if err == nil && isEmpty {
		return r.errorf("%q is empty, so the caller could do nothing", name)
	}
	return err
}
