package durable

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"math"
	"reflect"
	"slices"
	"time"
)

// errSharedMemory is the error for a state in which a change of one part would show in another. A decoded copy would
// look equal, and behave differently.
var errSharedMemory = errors.New("two of its pointers, maps or slices share memory")

// digestState returns a hash of all that a machine can see of its state, with the unexported fields. It is the same
// in every process. state is a pointer.
func digestState(state any) ([sha256.Size]byte, error) {
	w := stateWalker{starts: map[uintptr]bool{}}
	return w.digest(w.appendValue(nil, reflect.ValueOf(state).Elem()))
}

// digestOwnState returns a hash that changes if somebody writes to a state, and that is valid only in this process. Unlike digestState,
// it takes any state, also one with shared memory or functions.
//
// It leaves out the parts that have a lock. Other goroutines can be writing to those, and to read a map meanwhile would crash the
// process. A lock in the state's own struct guards nothing from its host, so that struct is read.
//
// size is the number of bytes that were hashed.
func digestOwnState(state any) (sum [sha256.Size]byte, size int) {
	w := stateWalker{skipsLocked: true, targets: map[target]bool{}}
	var own []byte
	switch root := indirect(reflect.ValueOf(state)); root.Kind() {
	case reflect.Invalid:
	case reflect.Struct:
		own = w.appendFields(nil, root)
	default:
		own = w.appendValue(nil, root)
	}
	slices.SortFunc(w.contents, bytes.Compare)
	all := bytes.Join(append(w.contents, own), nil)
	return sha256.Sum256(all), len(all)
}

// A target is what a pointer, a map or a slice refers to.
type target struct {
	address uintptr
	length  int
	of      reflect.Type
}

// appendAddress appends the address in a pointer, a map or a slice, and adds its target to the contents once. If the content stood
// where the walk first meets it, the order of a map's entries would change the hash of a state with shared memory.
func (w *stateWalker) appendAddress(b []byte, v reflect.Value, appendContent func([]byte, reflect.Value) []byte) []byte {
	t := target{address: v.Pointer(), of: v.Type()}
	if v.Kind() == reflect.Slice {
		t.length = v.Len()
	}
	name := binary.AppendVarint(binary.AppendUvarint(nil, uint64(t.address)), int64(t.length))
	b = append(b, name...)
	if !w.targets[t] {
		w.targets[t] = true
		content := appendContent(name, v)
		w.contents = append(w.contents, content)
	}
	return b
}

// hasLock reports whether a value of a type has a mutex, an atomic value or the like, or points directly to one.
func hasLock(t reflect.Type) bool {
	isSync := func(t reflect.Type) bool { return t.PkgPath() == "sync" || t.PkgPath() == "sync/atomic" }
	switch t.Kind() {
	case reflect.Pointer:
		return isSync(t.Elem())
	case reflect.Array:
		return hasLock(t.Elem())
	case reflect.Struct:
		for i := range t.NumField() {
			if hasLock(t.Field(i).Type) {
				return true
			}
		}
	default:
	}
	return isSync(t)
}

// digest returns the hash of what the walker has encoded.
func (w *stateWalker) digest(data []byte) ([sha256.Size]byte, error) {
	slices.SortFunc(w.spans, func(a, b span) int { return cmp.Compare(a.start, b.start) })
	for i := 1; i < len(w.spans); i++ {
		if w.spans[i].start < w.spans[i-1].end {
			return [sha256.Size]byte{}, errSharedMemory
		}
	}
	return sha256.Sum256(data), w.err
}

// A span is the memory behind a pointer, a map or a slice.
type span struct{ start, end uintptr }

// A stateWalker encodes a value, and notes its memory.
type stateWalker struct {
	spans  []span
	starts map[uintptr]bool // of the spans; they end a cycle
	err    error

	// Only digestOwnState uses these.
	skipsLocked bool
	locked      map[reflect.Type]bool // the results of hasLock
	targets     map[target]bool       // that the walk has met
	contents    [][]byte              // of these targets
}

// skips reports whether the walk leaves out the values of a type.
func (w *stateWalker) skips(t reflect.Type) bool {
	if !w.skipsLocked || t.Kind() != reflect.Struct {
		return false
	}
	if w.locked == nil {
		w.locked = map[reflect.Type]bool{}
	}
	isLocked, isKnown := w.locked[t]
	if !isKnown {
		isLocked = hasLock(t)
		w.locked[t] = isLocked
	}
	return isLocked
}

// enter notes the memory behind v, and appends its content unless the walk has been there.
func (w *stateWalker) enter(b []byte, v reflect.Value, size uintptr, appendContent func([]byte, reflect.Value) []byte) []byte {
	start := v.Pointer()
	switch {
	case size == 0:
	case w.targets != nil:
		return w.appendAddress(b, v, appendContent)
	case w.starts[start]:
		w.err = errSharedMemory
		return b
	default:
		w.starts[start] = true
		w.spans = append(w.spans, span{start, start + size})
	}
	return appendContent(b, v)
}

func (w *stateWalker) appendValue(b []byte, v reflect.Value) []byte {
	switch {
	case v.CanInt():
		return binary.AppendVarint(b, v.Int())
	case v.CanUint():
		return binary.AppendUvarint(b, v.Uint())
	case v.CanFloat():
		return appendFloat(b, v.Float())
	case v.CanComplex():
		return appendFloat(appendFloat(b, real(v.Complex())), imag(v.Complex()))
	}
	switch v.Kind() {
	case reflect.Bool:
		return appendBool(b, v.Bool())
	case reflect.String:
		return appendText(b, v.String())
	case reflect.Array:
		return w.appendElements(b, v)
	case reflect.Struct:
		if w.skips(v.Type()) {
			return b
		}
		return w.appendFields(b, v)
	}
	b = appendBool(b, v.IsNil())
	if v.IsNil() {
		return b
	}
	return w.appendReferenced(b, v)
}

// appendReferenced appends what a value that is not nil refers to.
func (w *stateWalker) appendReferenced(b []byte, v reflect.Value) []byte {
	switch v.Kind() {
	case reflect.Interface:
		return w.appendValue(appendText(b, v.Elem().Type().String()), v.Elem())
	case reflect.Pointer:
		if v.Type() == reflect.TypeFor[*time.Location]() {
			return appendLocation(b, v)
		}
		if !w.skips(v.Type().Elem()) {
			return w.enter(b, v, v.Type().Elem().Size(), w.appendPointee)
		}
	case reflect.Slice:
		return w.enter(b, v, uintptr(v.Cap())*v.Type().Elem().Size(), w.appendElements) //nolint:gosec // a capacity is not negative
	case reflect.Map:
		return w.enter(b, v, 1, w.appendMap)
	default:
		w.err = fmt.Errorf("it has a value of type %s", v.Type())
	}
	return b
}

func (w *stateWalker) appendPointee(b []byte, v reflect.Value) []byte {
	return w.appendValue(b, v.Elem())
}

func (w *stateWalker) appendFields(b []byte, v reflect.Value) []byte {
	for i := range v.NumField() {
		b = w.appendValue(b, v.Field(i))
	}
	return b
}

func (w *stateWalker) appendElements(b []byte, v reflect.Value) []byte {
	b = binary.AppendVarint(b, int64(v.Len()))
	if v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8 {
		return append(b, v.Bytes()...)
	}
	for i := range v.Len() {
		b = w.appendValue(b, v.Index(i))
	}
	return b
}

func (w *stateWalker) appendMap(b []byte, v reflect.Value) []byte {
	entries := make([][]byte, 0, v.Len())
	for entry := v.MapRange(); entry.Next(); {
		entries = append(entries, w.appendValue(w.appendValue(nil, entry.Key()), entry.Value()))
	}
	slices.SortFunc(entries, bytes.Compare)
	b = binary.AppendVarint(b, int64(len(entries)))
	for _, entry := range entries {
		b = append(b, entry...)
	}
	return b
}

// appendLocation appends a time zone. Times may share one, because it never changes. Only the local one does: it
// is loaded when it is used first.
func appendLocation(b []byte, v reflect.Value) []byte {
	isLocal := v.Pointer() == reflect.ValueOf(time.Local).Pointer()
	b = appendBool(b, isLocal)
	if isLocal {
		return b
	}
	apart := stateWalker{starts: map[uintptr]bool{}}
	return apart.appendValue(b, v.Elem())
}

func appendBool(b []byte, v bool) []byte {
	if v {
		return append(b, 1)
	}
	return append(b, 0)
}

func appendFloat(b []byte, v float64) []byte {
	return binary.BigEndian.AppendUint64(b, math.Float64bits(v))
}

func appendText(b []byte, s string) []byte {
	return append(binary.AppendVarint(b, int64(len(s))), s...)
}

// describeType writes the structure of a type: its name, and the names, tags and types of all its parts.
func describeType(w hash.Hash, t reflect.Type, described map[reflect.Type]bool) {
	fmt.Fprintf(w, "%q %s;", t, t.Kind())
	if described[t] || t == reflect.TypeFor[time.Time]() { // its fields are those of a Go release
		return
	}
	described[t] = true
	switch t.Kind() {
	case reflect.Struct:
		for field := range t.Fields() {
			fmt.Fprintf(w, "%s %q ", field.Name, field.Tag)
			describeType(w, field.Type, described)
		}
		fmt.Fprintf(w, "end of %q;", t)
	case reflect.Map:
		describeType(w, t.Key(), described)
		describeType(w, t.Elem(), described)
	case reflect.Pointer, reflect.Slice, reflect.Array:
		describeType(w, t.Elem(), described)
	default:
	}
}
