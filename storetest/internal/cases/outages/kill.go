package storetest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
)

var killCases = []Case{
	{Group: "kill", Name: "acknowledged_requests_survive_the_server", Needs: []Need{needWrites, NeedKill}, Run: killBetweenRequests},
	{Group: "kill", Name: "callers_under_load_learn_the_truth", Needs: []Need{needWrites, NeedKill}, Run: killUnderLoad},
}

// killBetweenRequests kills the server after each round of requests. Then it sends another request
// through the old handle, which must return an error or reconnect.
func killBetweenRequests(t T, h Harness) {
	s := newSession(t, h)
	s.prepareWrites()
	for round := range 2 {
		for _, req := range s.writes(fmt.Sprint("before kill ", round)) {
			s.send(accepted, req)
		}
		if round == 0 && h.Wire {
			s.checkKill()
		} else if err := h.Kill(t.Context(), s.store.backend); err != nil {
			t.Fatalf("Harness.Kill: %v", err)
		}
		req := s.writes(fmt.Sprint("after kill ", round))[0]
		got := ask(t.Context(), s.store, clone(req))
		_ = s.db.close() // closing a handle whose server is gone may fail
		s.store = s.db.handle()
		s.settle(req, got)
		s.compareAll()
	}
}

// checkKill kills the server, and checks that Kill really does: a connection to it must end.
func (s *session) checkKill() {
	s.Helper()
	var ended atomic.Bool
	hd, err := s.db.openHandle(s.Context(), OpenOptions{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := (&net.Dialer{}).DialContext(ctx, network, address)
		return &watchedConn{c, &ended}, err
	}})
	if err != nil {
		s.Fatalf("open: %v", err)
	}
	var read any = durable.LoadOwner{Owner: "orders"}
	if !s.has.Owners {
		reads := s.model.readsFor(s.met)
		read = reads[len(reads)-1]
	}
	for range 3 { // the handle may have closed its idle connections just before
		_ = ask(s.Context(), hd, read)
		ended.Store(false)
		if err := s.db.h.Kill(s.Context(), hd.backend); err != nil {
			s.Fatalf("Harness.Kill: %v", err)
		}
		_ = s.untilAnswered(read)
		if _ = ask(s.Context(), hd, read); ended.Load() {
			return
		}
	}
	s.Errorf("Harness.Kill killed no server: no connection to it has ended")
}

// watchedConn is a connection that remembers whether the other side has ended it.
type watchedConn struct {
	net.Conn
	ended *atomic.Bool
}

func (c *watchedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	return n, c.watch(err)
}

func (c *watchedConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	return n, c.watch(err)
}

func (c *watchedConn) watch(err error) error {
	if err != nil && !errors.Is(err, net.ErrClosed) && !errors.Is(err, os.ErrDeadlineExceeded) {
		c.ended.Store(true)
	}
	return err
}

// killUnderLoad kills the server while callers write. Each caller opens another handle after an error.
func killUnderLoad(t T, h Harness) {
	s := newSession(t, h)
	const between = 40 // requests between kills
	kills := h.rounds(2)
	var sent atomic.Int64
	var over atomic.Bool
	due, gone := make(chan struct{}, kills), make(chan struct{})
	go func() {
		defer close(gone)
		defer failOnPanic(t)
		s.underLoad(func(int) bool { return !over.Load() }, func() *handle { return s.openAgain() }, func(string) func() {
			if sent.Add(1)%between == 0 {
				select {
				case due <- struct{}{}:
				default:
				}
			}
			return func() {}
		})
	}()
	for range kills {
		select {
		case <-due:
		case <-gone: // all callers have failed and reported it
		}
		if err := h.Kill(t.Context(), s.store.backend); err != nil {
			t.Errorf("Harness.Kill: %v", err)
		}
	}
	over.Store(true)
	<-gone
}

// openAgain opens another handle on a server that may still be starting. If it can't, it reports a
// failure and returns nil.
func (s *session) openAgain() *handle {
	hd, err := retryUntilDone(s.Context(), func() (*handle, error) { return s.db.openHandle(s.Context(), OpenOptions{}) })
	if err != nil {
		s.Errorf("open a handle while the server restarts: %v", err)
		return nil
	}
	return hd
}

// underLoad lets callers send requests that fail now and then. Each caller has names of its
// own, and repeats each request until it succeeds. It sends as long as more returns true. open
// returns its handle, at first and after each error. before is called ahead of each attempt with a
// name that only this request contains, and the function that it returns after the attempt.
func (s *session) underLoad(more func(n int) bool, open func() *handle, before func(name string) (after func())) {
	s.Helper()
	const callers = 6
	if s.has.Events {
		s.send(accepted, register(standardTypes...))
	}
	var wg sync.WaitGroup
	var unknown, retried atomic.Int64
	sessions := make([]*session, callers)
	writes := make([]func(id string) any, callers)
	for i := range sessions {
		one := s.apart(s.store)
		sessions[i] = one
		one.model.stores = maps.Clone(s.model.stores)
		writes[i] = one.newWriter(fmt.Sprint("caller ", i))
	}
	for i, one := range sessions { // faults begin with the first caller, so all owners must exist by now
		owner := fmt.Sprint("caller ", i)
		wg.Go(func() {
			defer failOnPanic(s)
			hd := open()
			for n := 0; hd != nil && more(n) && s.Context().Err() == nil; n++ {
				name := fmt.Sprintf("load-%d-%d-wire", i, n)
				req := writes[i](name)
				if s.has.Events && s.has.Receipts && n%2 == 1 {
					with := effect(name, event(noted, name, `1`), event(noted, name, `2`))
					with.Sequence.Name = owner
					req = with
				}
				want := one.model.ask(clone(req))
				repeated := one.model.ask(clone(req))
				sure := true // no earlier attempt can have been carried out
				for hd != nil && s.Context().Err() == nil {
					after := before(name)
					got := ask(s.Context(), hd, clone(req))
					after()
					if got.err == nil || (!sure && got.differs(repeated) == "") {
						if diff := got.differs(want); diff != "" && (sure || got.differs(repeated) != "") {
							s.Errorf("%s, which was not acknowledged before (outcomes were unknown: %t): %s", describe(req), !sure, diff)
							return
						}
						break
					}
					isUnknown := errors.Is(got.err, countersign.ErrUnknownOutcome)
					if checkKind(got.err) != nil || !isUnknown && !errors.Is(got.err, countersign.ErrRetryable) {
						s.Errorf("%s: want success, ErrRetryable or ErrUnknownOutcome, got %v", describe(req), got.err)
						return
					}
					if retried.Add(1); isUnknown {
						unknown.Add(1)
						sure = false
					}
					hd = open()
				}
			}
		})
	}
	wg.Wait()
	s.Logf("%d requests were sent again, %d of them after an unknown outcome", retried.Load(), unknown.Load())
	if s.Failed() {
		return
	}
	if err := s.db.close(); err != nil {
		s.Logf("close: %v", err) // the handle of a server that was killed
	}
	fresh := s.db.handle()
	for _, one := range sessions {
		one.store = fresh
		one.compareAll()
	}
}
