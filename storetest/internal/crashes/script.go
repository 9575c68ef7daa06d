package crashes

import (
	"context"
	"fmt"
	"strings"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// script is what each child of CrashLadder sends, and what the store must hold after each request.
type script struct {
	requests []any
	states   []*model.Model // states[n] is the state after n requests
}

// newScript returns a script with requests of all kinds that the backend has. All events have a time,
// because the model does not know the store's.
func newScript(has store.Capabilities) *script {
	m := model.New(suite.NewClock())
	s := &script{states: []*model.Model{m.Clone()}}
	send := func(req any) {
		m.Ask(req)
		s.requests = append(s.requests, req)
		s.states = append(s.states, m.Clone())
	}
	if has.Owners {
		send(durable.CreateOwner{Owner: "orders", Mode: durable.EventHistory, Fence: sample.FirstFence})
		send(durable.CreateOwner{Owner: "basket", Mode: durable.Snapshot, Fence: sample.FirstFence})
		send(m.Commit("orders", "m1"))
		send(m.Commit("basket", "m1"))
		send(durable.RecordReceipt{Owner: "orders", Fence: sample.FirstFence, Receipt: sample.Applied("r", "pending of m1")})
		send(durable.AdvanceFence{Owner: "orders", Fence: sample.FirstFence + 2})
		send(m.Commit("orders", "m2"))
	}
	if has.Events {
		send(sample.Register(sample.StandardTypes...))
		send(sample.AppendOf(sample.FullEvent("1"), sample.FullEvent("2")))
	}
	if has.Owners && has.Events && has.Transactions {
		send(model.Transaction{Requests: []any{m.Commit("orders", "m3"), m.Commit("basket", "m2"), sample.AppendOf(sample.FullEvent("3"))}})
	}
	for _, state := range s.states {
		for _, req := range s.requests {
			if _, ok := req.(model.Transaction); !ok {
				state.Name(req) // so that a comparison finds what a request has left behind
			}
		}
	}
	return s
}

// try runs f with a session on an open store, in the state after n requests, and returns the failures.
func (s *script) try(ctx context.Context, b suite.Backend, n int, f func(s *session.Session)) error {
	if len(s.requests) == 0 {
		return fmt.Errorf("%T implements neither durable.Store nor eventlog.Store", b)
	}
	hd := session.NewHandle(b)
	v := suite.Case{Run: func(t suite.T, _ suite.Harness) {
		f(&session.Session{T: t, Store: hd, Has: store.CapabilitiesOf(b), Met: hd.Met, Model: s.states[n].Clone()})
	}}.Try(ctx, suite.Harness{})
	if v.Failed() {
		return fmt.Errorf("%s", strings.Join(v.Failures, "\n"))
	}
	return nil
}

// check compares the store with the state after done requests. If the child was killed, it may also
// hold the next request. Then check sends the whole script again.
func (s *script) check(ctx context.Context, b suite.Backend, done int, killed bool) error {
	compare := func(s *session.Session) { s.CompareAll() }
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
	return s.try(ctx, b, done, func(one *session.Session) {
		for _, req := range s.requests {
			one.Exchange(req)
		}
		one.CompareAll()
	})
}
