package storetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
)

// A route is a way on which a call reaches a store.
type route string

const (
	onHandle      route = "on a handle"
	onOtherHandle route = "on another handle"
	inTransaction route = "in a transaction"
)

// A call is the name of a method, and its arguments after the context.
type call struct {
	method string
	args   []any
}

// A pair sends the calls of a script to the store under test and to package memory, and compares
// the replies in all their fields. So it reaches the methods and fields for which there is no
// model. Its methods return the reference's result, with ordinals for opaque values.
//
// A call whose method the store lacks goes to neither side, and its result is the zero value.
type pair struct {
	T
	db        *database
	tested    side
	reference side
	met       needSet              // by the store under test
	trace     *constantTrace       // its telemetry
	medium    *memory.Medium       // of the reference
	keys      countersign.KeyStore // for the handles that the store under test opens next; can be nil

	writeRoute route
	readRoutes []route

	isClockStopped bool // writes don't move the clock
	isPartial      bool // a write was dropped, so later ones need not end as the script expects

	called map[string]bool // methods
	sent   map[uint64]bool // hashes of the bytes in all requests

	// inspect, if set, gets each reply of the store, and the check that it must pass.
	inspect func(c call, via route, got reply, differs func(reply) string)
}

// constantTrace is a [countersign.Telemetry] that gives every record the longest trace.
type constantTrace struct{ isUsed atomic.Bool }

func (*constantTrace) Begin(ctx context.Context, _ countersign.Operation) (context.Context, func(countersign.Result)) {
	return ctx, func(countersign.Result) {}
}

func (c *constantTrace) Trace(context.Context) string {
	c.isUsed.Store(true)
	return longText("trace", countersign.MaxTraceBytes)
}

// followingTrace is the telemetry of the reference if the store does not say which it has. It gives traces only after the store has
// asked for one.
type followingTrace struct {
	*constantTrace
	omit func()
}

func (f followingTrace) Trace(ctx context.Context) string {
	if !f.isUsed.Load() {
		f.omit()
		return ""
	}
	return f.constantTrace.Trace(ctx)
}

func newPair(t T, h Harness, writeRoute route, readRoutes ...route) *pair {
	t.Helper()
	cause := countersign.WithCause(t.Context(), scriptCause)
	p := &pair{
		T: withContext(cause, t), db: newDatabase(t, h), writeRoute: writeRoute, readRoutes: readRoutes,
		trace: &constantTrace{}, called: map[string]bool{}, sent: map[uint64]bool{},
	}
	p.db.clock.pass(time.Duration(scriptStart.UnixNano()))
	p.tested.ordinals = ordinals{}
	p.reopen()
	p.met = interfacesOf(p.tested.handle)
	if p.met[NeedTransactions] {
		var err error
		if p.met[NeedAnswers], err = hasOnce(t.Context(), p.tested.handle); err != nil {
			t.Fatalf("run an empty transaction: %v", err)
		}
	}
	p.medium = memory.NewMedium()
	p.reference.ordinals = ordinals{}
	p.openReference(nil)
	return p
}

// openReference gives the reference a new handle, with these keys or none.
func (p *pair) openReference(keys countersign.KeyStore) {
	options := memory.Options{Clock: p.db.clock, Keys: keys}
	traced, ok := p.tested.handle.(interface{ Telemetry() countersign.Telemetry })
	if ok && traced.Telemetry() != nil {
		options.Telemetry = traced.Telemetry()
	} else {
		options.Telemetry = followingTrace{p.trace, sync.OnceFunc(func() { p.db.h.omit(p, needTelemetry) })}
	}
	reference := memory.OpenWith(p.medium, &options)
	p.Cleanup(func() { _ = reference.Close() })
	p.reference.handle = reference
}

// reopen closes the handles of the store under test, and opens new ones.
func (p *pair) reopen() {
	p.Helper()
	if err := p.db.close(); err != nil {
		p.Errorf("close: %v", err)
	}
	options := OpenOptions{Telemetry: p.trace, Keys: p.keys}
	p.tested.handle = p.db.handleWith(options).backend
	p.tested.other = p.db.handleWith(options).backend
}

// has reports whether the store has the interface of a method. If not, the summary says so.
func (p *pair) has(method string) bool {
	p.Helper()
	need := needOfMethod(method)
	if !p.met[need] && !p.called[method] {
		p.called[method] = true
		p.db.h.omit(p, need)
	}
	return p.met[need]
}

// write sends a call that must succeed.
func (p *pair) write(method string, args ...any) any {
	p.Helper()
	want := p.change(call{method, args})
	if want.err != nil && !p.isPartial {
		p.Fatalf("bug in storetest: %s must succeed: %v", method, want.err)
	}
	return want.Value
}

// writeTwice also sends the call again, as a caller does whose answer was lost.
func (p *pair) writeTwice(method string, args ...any) {
	p.Helper()
	p.write(method, args...)
	p.change(call{method, args})
}

// refuse sends a well-formed call that must fail.
func (p *pair) refuse(method string, args ...any) {
	p.Helper()
	want := p.change(call{method, args})
	_, isMalformed := contractError(want.err).(countersign.MalformedError)
	if (want.err == nil || isMalformed) && !p.isPartial {
		p.Fatalf("bug in storetest: %s must be well-formed and fail: %v", method, want.err)
	}
}

// change sends a call that may write. Then it moves the clock, so that all times differ, and no
// list has ties that a store may order as it likes.
func (p *pair) change(c call) reply {
	p.Helper()
	if !p.isClockStopped {
		defer p.db.clock.pass(time.Second + time.Microsecond)
	}
	if !p.has(c.method) {
		p.drop(c)
		return reply{Value: zeroResultOf(c.method)}
	}
	if c.method == "ClaimOccurrences" {
		c.args = []any{p.db.limits.addTo(c.args[0].(occurrence.ClaimOccurrences))}
	}
	eachUserBytes(c.args, func(hash uint64) { p.sent[hash] = true })
	via := p.routeFor(c, p.writeRoute)
	p.abandonFirst(c, via)
	got := p.tested.send(p.Context(), c, via) // first, because of followingTrace
	want := p.expect(c, via)
	p.compare(c, via, got, want)
	return want
}

// drop notes a write that the store can't get. The limits of a trigger go with the later claims instead.
func (p *pair) drop(c call) {
	p.isPartial = true
	if c.method == "ConfigureTrigger" {
		p.db.limits.set(c.args[0].(occurrence.ConfigureTrigger))
	}
}

// zeroResultOf returns the zero value of a method's result, or nil if it returns only an error or a stream.
func zeroResultOf(method string) any {
	m, found := reflect.TypeFor[*memory.Store]().MethodByName(method)
	if !found || m.Type.NumOut() < 2 {
		return nil
	}
	return reflect.Zero(m.Type.Out(0)).Interface()
}

// read sends a call on each route for reads.
func (p *pair) read(method string, args ...any) any {
	p.Helper()
	if !p.has(method) {
		return zeroResultOf(method)
	}
	c := call{method, args}
	p.abandonFirst(c, onHandle)
	var want reply
	for i, via := range p.readRoutes {
		via = p.routeFor(c, via)
		if i == 0 || via == inTransaction { // there, results have settlements
			want = p.expect(c, via)
		}
		p.compare(c, via, p.tested.send(p.Context(), c, via), want)
	}
	if errors.Is(want.err, countersign.ErrMalformed) && !p.isPartial {
		p.Fatalf("bug in storetest: %s: %v", method, want.err)
	}
	return want.Value
}

// readPages reads a list to its end. The request has a field After, and the page a field Next.
func (p *pair) readPages(method string, first any) {
	p.Helper()
	req := reflect.New(reflect.TypeOf(first)).Elem()
	req.Set(reflect.ValueOf(first))
	for {
		next := reflect.ValueOf(p.read(method, req.Interface())).FieldByName("Next")
		if next.IsZero() {
			return
		}
		req.FieldByName("After").Set(next)
	}
}

// routeFor returns the wanted route if the contract offers the method there, and else one where it does.
func (p *pair) routeFor(c call, wanted route) route {
	_, needsTransaction := reflect.TypeFor[once.Tx]().MethodByName(c.method)
	_, isRequired := reflect.TypeFor[store.Backend]().MethodByName(c.method)
	waits := c.method == "ObserveOccurrences"
	switch {
	case needsTransaction:
		return inTransaction
	case wanted == inTransaction && (!isRequired || !p.met[NeedTransactions] || waits):
		return onHandle
	default:
		return wanted
	}
}

// abandonFirst sends the first call of each method in a way that must leave nothing behind: in a
// transaction that is rolled back, or with a context that has ended.
func (p *pair) abandonFirst(c call, via route) {
	p.Helper()
	if p.called[c.method] {
		return
	}
	p.called[c.method] = true
	if via == inTransaction {
		p.tested.sendInTransaction(p.Context(), c, errBody)
		return
	}
	ended, cancel := context.WithCancel(p.Context())
	cancel()
	if got := p.tested.send(ended, c, via); !errors.Is(got.err, context.Canceled) {
		p.Fatalf("%s with a cancelled context: want context.Canceled, got %v", c.method, got.err)
	}
}

func (p *pair) expect(c call, via route) reply {
	return p.reference.send(p.Context(), c, via).canonical(p.reference.ordinals)
}

func (p *pair) compare(c call, via route, got, want reply) {
	p.Helper()
	spill(got.Value)
	if p.inspect != nil {
		p.inspect(c, via, got, func(r reply) string { return p.differs(r.canonical(p.tested.ordinals.clone()), want) })
	}
	if diff := p.differs(got.canonical(p.tested.ordinals), want); diff != "" {
		p.Fatalf("%s %s, %s: %s", c.method, via, describe(c.args), diff)
	}
	scribble(got.Value) // the store must not have kept it
}

// differs returns how a reply differs from the reference's, or "". User bytes are also compared
// with the requests, because the reference shares its engine with most stores.
func (p *pair) differs(got, want reply) (diff string) {
	if !sameText(got, want) {
		return fmt.Sprintf("wrong reply (error: %v):\n%s", got.err, diffLines(text(want), text(got)))
	}
	eachUserBytes(got.Value, func(hash uint64) {
		if !p.sent[hash] {
			diff = "the reply has bytes that no request had: " + text(got)
		}
	})
	return diff
}

// eachUserBytes calls f with the hash of each result of oddObject in v.
func eachUserBytes(v any, f func(hash uint64)) {
	eachSlice(reflect.ValueOf(v), func(s reflect.Value) {
		if s.Type().Elem().Kind() == reflect.Uint8 && bytes.Contains(s.Bytes(), []byte(oddKey)) {
			f(maphash.Bytes(seed, s.Bytes()))
		}
	})
}
