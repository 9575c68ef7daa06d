package port

import (
	"context"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/countersign/countersign"
)

// A probe collects the ports of the stores that a call comes to.
type probe struct {
	isEmpty bool // the caller has no use for the call's result

	mu    sync.Mutex
	ports []Port
}

// Reach returns the port of db. Unless db carries the only one, Reach makes a call of FindOccurrences, GetEvidence or LockMessage, which
// then reads nothing and finds nothing. If that call succeeds and comes to no store or to several, the error is a [*HiddenError].
func Reach(ctx context.Context, db any, call func(ctx context.Context) error) (Port, error) {
	if p := onlyPort(db); p != nil {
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
	if p := onlyPort(db); p != nil {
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

// onlyPort returns the port that db carries, or nil if db has a field for another store.
func onlyPort(db any) Port {
	p := Carried(db)
	if p == nil || holdsStore(reflect.TypeOf(db), true, map[reflect.Type]bool{}) {
		return nil
	}
	return p
}

// CarryOn returns the carrier for a wrapper of db. It is empty if only a probe can tell where db leads.
func CarryOn(db any) Carrier { return Carry(onlyPort(db)) }

// A queueLister stands for a store. The interfaces of stores are in packages that import this one.
type queueLister interface {
	ListQueues(ctx context.Context) ([]countersign.Scope, error)
}

// holdsStore reports whether a type leads to a store other than the one that the wrapper embeds. It looks at types only.
func holdsStore(t reflect.Type, isEmbedded bool, seen map[reflect.Type]bool) bool {
	if !isEmbedded && t.Implements(reflect.TypeFor[queueLister]()) {
		return true
	}
	if seen[t] {
		return false
	}
	seen[t] = true
	switch t.Kind() { //nolint:exhaustive // no other kind leads to a store
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return holdsStore(t.Elem(), isEmbedded, seen)
	case reflect.Func:
		return t.NumOut() > 0 && holdsStore(t.Out(0), false, seen)
	case reflect.Struct:
		if isBackend(t) {
			return false
		}
		for field := range t.Fields() {
			if holdsStore(field.Type, isEmbedded && field.Anonymous, seen) {
				return true
			}
		}
	}
	return false
}

// isBackend reports whether a type is of package store or one below it. Those have one store, although some have two handles of it.
func isBackend(t reflect.Type) bool {
	const storePath = "github.com/countersign/countersign/store/"
	return strings.HasPrefix(t.PkgPath()+"/", storePath)
}
