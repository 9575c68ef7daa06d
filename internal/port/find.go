package port

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"unsafe"

	"github.com/countersign/countersign"
)

// A db is a store, a transaction, or a user's wrapper of one. There are three kinds of wrappers:
//
//  1. One that embeds a backend or a store.Wrapper has all methods and the carrier. It needs no special treatment.
//  2. One that embeds an interface, such as store.Backend, has only the methods of that. [As] and [Of] look into the embedded
//     field, and so find what Go would have promoted if the interface had it. They make no call, so the wrapper notices nothing.
//  3. One that has its stores in named fields can change them at any time, or choose among them. Only a call shows where it leads:
//     [Reach] and [Follow] put a probe into the context, and the engine answers with [Offer].
//
// A wrapper of the second kind can override its methods to join several stores. So whoever reads or changes records past the wrapper
// uses Reach for it, too.

// As returns db as an I, or else the store that db embeds. It finds nothing if db embeds several different stores that are an I.
func As[I any](db any) (I, bool) {
	if found, ok := db.(I); ok {
		return found, true
	}
	found, ok := findEmbedded(db, func(inner any) bool {
		_, ok := inner.(I)
		return ok
	}, maxWrappers).(I)
	return found, ok
}

// Of returns the port of db or of the store that it embeds, or nil.
func Of(db any) Port {
	if p := Carried(db); p != nil {
		return p
	}
	return Carried(findEmbedded(db, func(inner any) bool { return Carried(inner) != nil }, maxWrappers))
}

// Carried returns the port that db carries itself, or nil.
func Carried(db any) Port {
	c, ok := db.(carrier)
	if !ok {
		return nil
	}
	defer func() { _ = recover() }() // db is or embeds a nil *Store, which other calls refuse
	return c.carriedPort()
}

// maxWrappers bounds the search, since wrappers can point at each other.
const maxWrappers = 16

// findEmbedded returns the outermost value in the embedded fields of a wrapper that fits, or nil.
func findEmbedded(wrapper any, fits func(inner any) bool, depth int) (found any) {
	if depth == 0 {
		return nil
	}
	for _, inner := range embeddedIn(wrapper) {
		if !fits(inner) {
			inner = findEmbedded(inner, fits, depth-1)
		}
		switch {
		case inner == nil:
		case found == nil:
			found = inner
		case Of(found) == nil || Of(found) != Of(inner):
			return nil
		}
	}
	return found
}

// embeddedIn returns the values of the embedded fields of a wrapper, and pointers to those that are structs. It reads no
// other field, because calls may change those meanwhile.
func embeddedIn(wrapper any) []any {
	value := reflect.Indirect(reflect.ValueOf(wrapper))
	if value.Kind() != reflect.Struct {
		return nil
	}
	if !value.CanAddr() {
		addressable := reflect.New(value.Type()).Elem()
		addressable.Set(value)
		value = addressable
	}
	var all []any
	for i := range value.NumField() {
		if !value.Type().Field(i).Anonymous {
			continue
		}
		// Users often embed an interface of their own whose name is not exported. Package reflect gives out such a field only by
		// its address.
		field := value.Field(i)
		address := reflect.NewAt(field.Type(), unsafe.Pointer(field.UnsafeAddr())) //nolint:gosec // it has the field's own type
		switch field.Kind() { //nolint:exhaustive // no other kind has a store
		case reflect.Struct:
			all = append(all, address.Interface())
		case reflect.Interface, reflect.Pointer:
			all = append(all, address.Elem().Interface())
		}
	}
	return all
}

// A probe collects the ports of the stores that a call comes to.
type probe struct {
	isEmpty bool // the caller has no use for the call's result

	mu    sync.Mutex
	ports []Port
}

// Reach returns the port that db carries. If it has none, Reach makes a call of FindOccurrences, GetEvidence or LockMessage, which
// then reads nothing and finds nothing. If that call succeeds and comes to no store or to several, the error is a [*HiddenError].
func Reach(ctx context.Context, db any, call func(ctx context.Context) error) (Port, error) {
	if p := Carried(db); p != nil {
		return p, nil
	}
	ports, err := (&probe{isEmpty: true}).send(ctx, call)
	if err != nil {
		return nil, err
	}
	if len(ports) != 1 {
		return nil, &HiddenError{Remedy: Remedy(db)}
	}
	return ports[0], nil
}

// Follow makes a real call of ListQueues, CountEvidence or ListEvidence, and returns the ports of all stores that have answered it.
// If a wrapper has not passed the context on, that is the store that it embeds, or none.
func Follow(ctx context.Context, db any, call func(ctx context.Context) error) ([]Port, error) {
	if p := Carried(db); p != nil {
		return []Port{p}, call(ctx)
	}
	ports, err := (&probe{}).send(ctx, call)
	if p := Of(db); len(ports) == 0 && p != nil {
		ports = []Port{p}
	}
	return ports, err
}

func (p *probe) send(ctx context.Context, call func(ctx context.Context) error) ([]Port, error) {
	err := call(Mark(ctx, func(m *Marks) { m.probe = p }))
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.ports), err
}

// Offer hands a port to the probe of a call, if it has one. It reports whether the call comes from [Reach], and so can return at once.
func Offer(ctx context.Context, offered Port) (isEmpty bool) {
	p := MarksOf(ctx).probe
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !slices.Contains(p.ports, offered) {
		p.ports = append(p.ports, offered)
	}
	return p.isEmpty
}

// Remedy says why db lacks something, and what the user can do about it. It is a clause for the text of an error.
func Remedy(db any) string {
	if p := Carried(db); p != nil && p.IsTx() {
		return fmt.Sprintf("%T is a transaction", db)
	}
	return fmt.Sprintf("if %T wraps a store, let it embed store.Wrapper", db)
}

// A HiddenError says that no port can be reached. It matches [countersign.ErrRefused] and [errors.ErrUnsupported].
type HiddenError struct{ Remedy string }

func (e *HiddenError) Error() string {
	return "countersign: the database is not built on package engine, or is hidden by a wrapper: " + e.Remedy
}

// Is reports whether target is the error's kind.
func (e *HiddenError) Is(target error) bool {
	return target == countersign.ErrRefused || target == errors.ErrUnsupported
}

// IsHidden reports whether err is a [*HiddenError].
func IsHidden(err error) bool {
	_, ok := errors.AsType[*HiddenError](err)
	return ok
}
