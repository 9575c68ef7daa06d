package countersigntest

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// A bookFormat turns the books of a scenario into lines, such as `books.payments[0] = {card: "visa", cents: 1999}`. Two books are the
// same if they have the same lines, in any order. Neither JSON nor fmt would do: one leaves out unexported fields, so that the books
// of most fakes would be empty, and the other prints the addresses of pointers.
type bookFormat struct {
	keys *strings.Replacer

	// isOrdered says that the order within a slice counts. With several flows it does not, because a fault can change their turns.
	isOrdered bool

	open []address // of the values that are being written, to find cycles
}

type address struct {
	at uintptr
	of reflect.Type
}

func (f bookFormat) lines(books any) []string { return f.split("books", reflect.ValueOf(books)) }

// split returns a line for each field and element of a value, so that a difference is short.
func (f bookFormat) split(path string, v reflect.Value) (lines []string) {
	f, v, text := f.follow(v)
	if text != "" {
		return []string{path + " = " + text}
	}
	switch v.Kind() { //nolint:exhaustive // follow has written the others
	case reflect.Struct:
		for field, value := range v.Fields() {
			lines = append(lines, f.split(path+"."+field.Name, value)...)
		}
	case reflect.Map:
		for key, value := range v.Seq2() {
			lines = append(lines, f.split(path+"["+f.inline(key)+"]", value)...)
		}
	default:
		for i := range v.Len() {
			switch indexed := fmt.Sprintf("%s[%d]", path, i); {
			case isTuple(v):
				lines = append(lines, f.split(indexed, v.Index(i))...)
			case f.isOrdered:
				lines = append(lines, indexed+" = "+f.inline(v.Index(i)))
			default:
				lines = append(lines, path+"[] = "+f.inline(v.Index(i)))
			}
		}
	}
	return lines
}

// inline returns a value in one line.
func (f bookFormat) inline(v reflect.Value) string {
	f, v, text := f.follow(v)
	if text != "" {
		return text
	}
	var parts []string
	switch v.Kind() { //nolint:exhaustive // follow has written the others
	case reflect.Struct:
		for field, value := range v.Fields() {
			parts = append(parts, field.Name+": "+f.inline(value))
		}
	case reflect.Map:
		for key, value := range v.Seq2() {
			parts = append(parts, f.inline(key)+": "+f.inline(value))
		}
		slices.Sort(parts)
	default:
		for i := range v.Len() {
			parts = append(parts, f.inline(v.Index(i)))
		}
		if !f.isOrdered && !isTuple(v) {
			slices.Sort(parts)
		}
	}
	return "{" + strings.Join(parts, ", ") + "}"
}

// isTuple reports whether each position of a list has a meaning of its own, as in []any{stock, payments}.
func isTuple(list reflect.Value) bool {
	return list.Kind() == reflect.Array || list.Type() == reflect.TypeFor[[]any]()
}

// follow goes through pointers and interfaces. It returns a struct, a map or a list with the format for its parts, or else a text.
func (f bookFormat) follow(v reflect.Value) (_ bookFormat, _ reflect.Value, text string) {
	if !v.IsValid() {
		return f, v, "nil"
	}
	if isLeftOut(v.Type()) {
		return f, v, "_"
	}
	if kind := v.Kind(); kind == reflect.Pointer || kind == reflect.Map || kind == reflect.Slice {
		here := address{at: v.Pointer(), of: v.Type()}
		if here.at != 0 && slices.Contains(f.open, here) {
			return f, v, "<cycle>"
		}
		f.open = append(slices.Clip(f.open), here)
	}
	switch v.Kind() { //nolint:exhaustive // the others are numbers and booleans
	case reflect.Pointer, reflect.Interface:
		return f.follow(v.Elem())
	case reflect.String:
		return f, v, f.keys.Replace(strconv.Quote(v.String()))
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return f, v, f.keys.Replace(strconv.Quote(string(v.Bytes())))
		}
		return f, v, ""
	case reflect.Struct, reflect.Map, reflect.Array:
		return f, v, ""
	case reflect.Func, reflect.Chan, reflect.UnsafePointer:
		return f, v, "_"
	}
	return f, v, fmt.Sprint(v)
}

// isLeftOut reports whether a type is a time, or something that a fake may hold besides its books: the test, its [Database], a store or
// a worker. It compares packages and not methods, because a fake that embeds one of these has its methods.
func isLeftOut(t reflect.Type) bool {
	const module = "github.com/countersign/countersign/"
	switch path := t.PkgPath(); path {
	case "testing", module + "countersigntest":
		return true
	case "database/sql":
		return t.Name() == "DB"
	default:
		isStore := strings.HasPrefix(path, module+"store/") && t.Name() == "Store"
		return isStore || t == reflect.TypeFor[time.Time]() || t == reflect.TypeFor[occurrence.Worker]()
	}
}
