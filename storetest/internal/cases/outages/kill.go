package outages

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// KillCases kill the server.
var KillCases = []suite.Case{
	{Group: "kill", Name: "acknowledged_requests_survive_the_server", Needs: []suite.Need{suite.NeedWrites, suite.NeedKill}, Run: killBetweenRequests},
	{Group: "kill", Name: "callers_under_load_learn_the_truth", Needs: []suite.Need{suite.NeedWrites, suite.NeedKill}, Run: killUnderLoad},
}

// killBetweenRequests kills the server after each round of requests. Then it sends another request
// through the old handle, which must return an error or reconnect.
func killBetweenRequests(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.PrepareWrites()
	for round := range 2 {
		for _, req := range s.Writes(fmt.Sprint("before kill ", round)) {
			s.Send(model.Accepted, req)
		}
		if round == 0 && h.Wire {
			checkKill(s)
		} else if err := h.Kill(t.Context(), s.Store.Backend); err != nil {
			t.Fatalf("Harness.Kill: %v", err)
		}
		req := s.Writes(fmt.Sprint("after kill ", round))[0]
		got := session.Ask(t.Context(), s.Store, deep.Clone(req))
		_ = s.DB.Close() // closing a handle whose server is gone may fail
		s.Store = s.DB.Handle()
		s.Settle(req, got)
		s.CompareAll()
	}
}

// checkKill kills the server, and checks that Kill really does: a connection to it must end. A request may
// take a new connection, so that only a goroutine of the handle's pool meets that end, at any later time.
func checkKill(s *session.Session) {
	s.Helper()
	var ended atomic.Bool
	hd, err := s.DB.OpenHandle(s.Context(), suite.OpenOptions{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := (&net.Dialer{}).DialContext(ctx, network, address)
		return &watchedConn{c, &ended}, err
	}})
	if err != nil {
		s.Fatalf("open: %v", err)
	}
	var read any = durable.LoadOwner{Owner: "orders"}
	if !s.Has.Owners {
		reads := s.Model.ReadsFor(s.Met)
		read = reads[len(reads)-1]
	}
	_ = session.Ask(s.Context(), hd, read)
	ended.Store(false) // what has ended before the first kill says nothing about it
	// The handle may have closed its idle connections just before a kill. Each request gives it another.
	for range 3 {
		if err := s.DB.Harness.Kill(s.Context(), hd.Backend); err != nil {
			s.Fatalf("Harness.Kill: %v", err)
		}
		_ = s.UntilAnswered(read)
		if _ = session.Ask(s.Context(), hd, read); ended.Load() {
			return
		}
	}
	for begin := time.Now(); !ended.Load(); time.Sleep(time.Millisecond) {
		if s.Context().Err() != nil || time.Since(begin) > suite.Patience(s) {
			s.Errorf("Harness.Kill killed no server: no connection to it has ended")
			return
		}
	}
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
func killUnderLoad(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	const between = 40 // requests between kills
	kills := h.LimitRounds(2)
	var sent atomic.Int64
	var over atomic.Bool
	due, gone := make(chan struct{}, kills), make(chan struct{})
	go func() {
		defer close(gone)
		defer suite.FailOnPanic(t)
		underLoad(s, func(int) bool { return !over.Load() }, func() *session.Handle { return openAgain(s) }, func(string) func() {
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
		if err := h.Kill(t.Context(), s.Store.Backend); err != nil {
			t.Errorf("Harness.Kill: %v", err)
		}
	}
	over.Store(true)
	<-gone
}

// openAgain opens another handle on a server that may still be starting. If it can't, it reports a
// failure and returns nil.
func openAgain(s *session.Session) *session.Handle {
	hd, err := session.RetryUntilDone(s.Context(), func() (*session.Handle, error) { return s.DB.OpenHandle(s.Context(), suite.OpenOptions{}) })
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
func underLoad(s *session.Session, more func(n int) bool, open func() *session.Handle, before func(name string) (after func())) {
	s.Helper()
	const callers = 6
	if s.Has.Events {
		s.Send(model.Accepted, sample.Register(sample.StandardTypes...))
	}
	var wg sync.WaitGroup
	var unknown, retried atomic.Int64
	sessions := make([]*session.Session, callers)
	writes := make([]func(id string) any, callers)
	for i := range sessions {
		one := s.Apart(s.Store)
		sessions[i] = one
		one.Model.Stores = maps.Clone(s.Model.Stores)
		writes[i] = newWriter(one, fmt.Sprint("caller ", i))
	}
	for i, one := range sessions { // faults begin with the first caller, so all owners must exist by now
		owner := fmt.Sprint("caller ", i)
		wg.Go(func() {
			defer suite.FailOnPanic(s)
			hd := open()
			for n := 0; hd != nil && more(n) && s.Context().Err() == nil; n++ {
				name := fmt.Sprintf("load-%d-%d-wire", i, n)
				req := writes[i](name)
				if s.Has.Events && s.Has.Receipts && n%2 == 1 {
					with := sample.Effect(name, sample.Event(sample.Noted, name, `1`), sample.Event(sample.Noted, name, `2`))
					with.Sequence.Name = owner
					req = with
				}
				want := one.Model.Ask(deep.Clone(req))
				repeated := one.Model.Ask(deep.Clone(req))
				sure := true // no earlier attempt can have been carried out
				for hd != nil && s.Context().Err() == nil {
					after := before(name)
					got := session.Ask(s.Context(), hd, deep.Clone(req))
					after()
					if got.Err == nil || (!sure && got.Differs(repeated) == "") {
						if diff := got.Differs(want); diff != "" && (sure || got.Differs(repeated) != "") {
							s.Errorf("%s, which was not acknowledged before (outcomes were unknown: %t): %s", model.Describe(req), !sure, diff)
							return
						}
						break
					}
					isUnknown := errors.Is(got.Err, countersign.ErrUnknownOutcome)
					if model.CheckKind(got.Err) != nil || !isUnknown && !errors.Is(got.Err, countersign.ErrRetryable) {
						s.Errorf("%s: want success, ErrRetryable or ErrUnknownOutcome, got %v", model.Describe(req), got.Err)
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
	if err := s.DB.Close(); err != nil {
		s.Logf("close: %v", err) // the handle of a server that was killed
	}
	fresh := s.DB.Handle()
	for _, one := range sessions {
		one.Store = fresh
		one.CompareAll()
	}
}
