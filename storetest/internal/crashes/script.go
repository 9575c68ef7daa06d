package storetest

import (
	"context"
	"fmt"
	"strings"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
)

// script is what each child of CrashLadder sends, and what the store must hold after each request.
type script struct {
	requests []any
	states   []*model // states[n] is the state after n requests
}

// newScript returns a script with requests of all kinds that the backend has. All events have a time,
// because the model does not know the store's.
func newScript(has store.Capabilities) *script {
	m := newModel(newClock())
	s := &script{states: []*model{m.clone()}}
	send := func(req any) {
		m.ask(req)
		s.requests = append(s.requests, req)
		s.states = append(s.states, m.clone())
	}
	if has.Owners {
		send(durable.CreateOwner{Owner: "orders", Mode: durable.EventHistory, Fence: firstFence})
		send(durable.CreateOwner{Owner: "basket", Mode: durable.Snapshot, Fence: firstFence})
		send(m.commit("orders", "m1"))
		send(m.commit("basket", "m1"))
		send(durable.RecordReceipt{Owner: "orders", Fence: firstFence, Receipt: applied("r", "pending of m1")})
		send(durable.AdvanceFence{Owner: "orders", Fence: firstFence + 2})
		send(m.commit("orders", "m2"))
	}
	if has.Events {
		send(register(standardTypes...))
		send(appendOf(fullEvent("1"), fullEvent("2")))
	}
	if has.Owners && has.Events && has.Transactions {
		send(transaction{Requests: []any{m.commit("orders", "m3"), m.commit("basket", "m2"), appendOf(fullEvent("3"))}})
	}
	for _, state := range s.states {
		for _, req := range s.requests {
			if _, ok := req.(transaction); !ok {
				state.name(req) // so that a comparison finds what a request has left behind
			}
		}
	}
	return s
}

// try runs f with a session on an open store, in the state after n requests, and returns the failures.
func (s *script) try(ctx context.Context, b Backend, n int, f func(s *session)) error {
	if len(s.requests) == 0 {
		return fmt.Errorf("%T implements neither durable.Store nor eventlog.Store", b)
	}
	hd := newHandle(b)
	v := Case{Run: func(t T, _ Harness) {
		f(&session{T: t, store: hd, has: store.CapabilitiesOf(b), met: hd.met, model: s.states[n].clone()})
	}}.Try(ctx, Harness{})
	if v.Failed() {
		return fmt.Errorf("%s", strings.Join(v.Failures, "\n"))
	}
	return nil
}

// check compares the store with the state after done requests. If the child was killed, it may also
// hold the next request. Then check sends the whole script again.
func (s *script) check(ctx context.Context, b Backend, done int, killed bool) error {
	compare := func(s *session) { s.compareAll() }
	err := s.try(ctx, b, done, compare)
	if err != nil && killed && done < len(s.requests) {
		done++
		if s.try(ctx, b, done, compare) == nil {
			err = nil
		}
	}
	if err != nil {
		return fmt.Errorf("the store must hold what was acknowledged, and of the request that was under way all or nothing: %w", err)
	}
	return s.try(ctx, b, done, func(one *session) {
		for _, req := range s.requests {
			one.exchange(req)
		}
		one.compareAll()
	})
}
