package untyped

import (
	"fmt"
	"reflect"
)

// New returns a pointer to a new zero value of a type.
func New(t reflect.Type) any { return reflect.New(t).Interface() }

// TypeOf returns the type that a pointer points to. The pointer can be a nil *T.
func TypeOf(pointer any) reflect.Type { return reflect.TypeOf(pointer).Elem() }

// Clear sets the value behind a pointer to zero, such as after a decoder has filled a part of it.
func Clear(pointer any) { reflect.ValueOf(pointer).Elem().SetZero() }

// Copy sets the value behind one pointer to that behind another one of the same type.
func Copy(to, from any) { reflect.ValueOf(to).Elem().Set(reflect.ValueOf(from).Elem()) }

// TypeName returns what the verb %T prints for the value behind a pointer.
func TypeName(pointer any) string {
	return fmt.Sprintf("%T", reflect.ValueOf(pointer).Elem().Interface())
}
