package storetest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
)

var handleCases = []Case{
	{Group: "handle", Name: "calls_that_can_not_be_carried_out_leave_no_trace", Run: refusedCalls},
	{Group: "handle", Name: "context_that_ends_during_a_call", Needs: []Need{needWrites}, Run: cancelDuringCalls},
	{Group: "handle", Name: "closed_during_calls", Needs: []Need{needWrites}, Run: closeDuringCalls},
}

// refusedCalls calls each method with contexts that have ended, on a closed handle, and in a
// transaction that has ended.
func refusedCalls(t T, h Harness) {
	s := newSession(t, h)
	all := s.samples()
	for _, req := range all {
		s.model.name(req) // so that compareAll looks for what it would write
	}
	cancelled, cancel := context.WithCancelCause(t.Context())
	cancel(errors.New("the caller's own reason"))
	late, stop := context.WithDeadline(t.Context(), time.Unix(1, 0))
	defer stop()
	closed := s.db.handle()
	for range 2 { // closing it again changes nothing
		if err := closed.backend.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	}
	type way struct {
		name string
		ctx  context.Context
		hd   *handle
		want []error
	}
	ways := []way{
		{"a nil context", nil, s.store, []error{countersign.ErrMalformed, countersign.ErrRefused}},
		{"a cancelled context", cancelled, s.store, []error{context.Canceled, countersign.ErrRetryable}},
		{"a deadline that has passed", late, s.store, []error{context.DeadlineExceeded, countersign.ErrRetryable}},
		{"a closed handle", t.Context(), closed, []error{countersign.ErrClosed, countersign.ErrRetryable}},
	}
	for _, end := range []error{nil, errBody} {
		if !s.has.Transactions {
			break
		}
		ended := way{"a transaction that has ended", t.Context(), nil, []error{store.ErrTxDone, countersign.ErrRetryable}}
		err := s.store.backend.(store.Transactor).Atomically(t.Context(), func(_ context.Context, tx store.Backend) error {
			ended.hd = handleOf(tx)
			return end
		})
		if !errors.Is(err, end) {
			t.Fatalf("Atomically: want %v, got %v", end, err)
		}
		ways = append(ways, ended)
	}
	for _, w := range ways {
		for _, req := range all {
			if _, ok := req.(transaction); ok && w.hd.backend == nil {
				continue
			}
			got := ask(w.ctx, w.hd, req)
			for _, want := range w.want {
				if !errors.Is(got.err, want) {
					s.failf(req, "with %s: want an error that matches %q, got %s", w.name, want, got)
				}
			}
			if err := checkKind(got.err); err != nil || got.value != nil || got.inner != nil {
				s.failf(req, "with %s: got %s, %v", w.name, got, err)
			}
		}
	}
	s.compareAll()
}

// newWriter prepares names of its own for a caller that runs beside others. It returns a function that makes the caller's next write,
// to the first of these that the backend has: an owner, a sequence, a queue, receipts. The request contains the id, and the store
// carries it out only once.
func (s *session) newWriter(name string) func(id string) any {
	s.Helper()
	ns := countersign.Namespace{EventStore: name, Name: "eu"}
	switch {
	case s.has.Owners:
		s.create(name, durable.EventHistory)
		return func(id string) any { return s.commit(name, id) }
	case s.has.Events:
		s.send(accepted, eventlog.RegisterEventTypes{EventStore: name, Types: standardTypes})
		return func(id string) any {
			return eventlog.AppendEvents{
				Sequence: eventlog.Sequence{Namespace: ns, Name: "orders"},
				Events:   []eventlog.Event{event(noted, id, `1`), event(noted, id, `2`)},
				Scopes:   []eventlog.Scope{{Source: id, Expected: eventlog.NoneYet()}},
			}
		}
	case s.met.meets(NeedJobs):
		s.send(accepted, trigger.RegisterTriggers{EventStore: name, Triggers: []trigger.Trigger{anyPayload("a")}})
		return func(id string) any { return workOf(ns.Scope(), "a", id) }
	default:
		return func(id string) any {
			req := refusal(id, "reason")
			req.Namespace = ns
			return req
		}
	}
}

// cancelDuringCalls cancels contexts at different times while requests are under way.
func cancelDuringCalls(t T, h Harness) {
	rounds := h.rounds(30)
	s := newSession(t, h)
	s.prepareWrites()
	began := time.Now()
	for _, req := range s.writes("before") {
		s.exchange(req)
	}
	usual := time.Since(began) / 3
	outcomes := map[string]int{}
	for round := range rounds {
		all := s.writes(fmt.Sprint("message ", round))
		req := all[round%len(all)]
		ctx, cancel := context.WithCancel(t.Context())
		cancelled := make(chan struct{})
		go func() {
			defer close(cancelled)
			defer cancel()
			defer failOnPanic(t)
			until := time.Now().Add(usual * time.Duration(round) * 2 / time.Duration(rounds)) // a little later each time
			for time.Now().Before(until) {
				runtime.Gosched()
			}
		}()
		got := ask(ctx, s.store, clone(req))
		<-cancelled
		outcomes[got.outcome()]++
		if errors.Is(got.err, countersign.ErrUnknownOutcome) { // it may still be running; closing the handles ends it
			if err := s.db.close(); err != nil {
				t.Errorf("close: %v", err)
			}
			s.store = s.db.handle()
		}
		s.settle(req, got)
	}
	t.Logf("cancelled requests: %v", outcomes)
	s.reopen()
}

// closeDuringCalls closes handles while several goroutines write through them and one waits for
// events. Afterwards nothing of a handle may be left in the process.
func closeDuringCalls(t T, h Harness) {
	const rounds = 5
	s := newSession(t, h)
	s.closeMidway(0) // what the process keeps for all handles exists after the first one
	before := inUse()
	for round := range rounds {
		s.closeMidway(1 + round)
	}
	left := inUse()
	for begin := time.Now(); left.above(before, rounds) && time.Since(begin) < patience(t); left = inUse() {
		time.Sleep(10 * time.Millisecond) // connections may end a little later
	}
	if left.above(before, rounds) {
		stacks := make([]byte, 1<<16)
		t.Errorf("%d handles were closed, and left something behind: before there were %+v, now there are %+v\n%s", rounds, before, left, stacks[:runtime.Stack(stacks, true)])
	}
}

// resources are what a process uses.
type resources struct {
	goroutines int
	files      int // and connections; 0 if the system does not tell
}

func inUse() resources {
	open, _ := os.ReadDir("/dev/fd")
	return resources{runtime.NumGoroutine(), len(open)}
}

// above reports whether something has grown by at least n.
func (r resources) above(before resources, n int) bool {
	return r.goroutines >= before.goroutines+n || r.files >= before.files+n
}

func (s *session) closeMidway(round int) {
	s.Helper()
	const writers = 4
	doomed := s.db.handle()
	sessions, begun := make([]*session, writers), make(chan struct{}, 2*writers)
	last := make([]struct {
		req any
		got answer
	}, writers)
	writes := make([]func(id string) any, writers)
	for i := range sessions {
		sessions[i] = s.apart(s.store)
		writes[i] = sessions[i].newWriter(fmt.Sprintf("closed %d, writer %d", round, i))
	}
	var wg sync.WaitGroup
	for i, one := range sessions {
		wg.Go(func() {
			defer func() { begun <- struct{}{} }() // even its first write can fail
			defer failOnPanic(s)
			for n := 0; ; n++ {
				req := writes[i](fmt.Sprint(n))
				got := ask(s.Context(), doomed, clone(req))
				if last[i].req, last[i].got = req, got; got.err != nil {
					return
				}
				if diff := got.differs(one.model.ask(req)); diff != "" {
					s.Errorf("%s: %s", describe(req), diff)
					return
				}
				if n == 0 {
					begun <- struct{}{}
				}
				runtime.Gosched()
			}
		})
	}
	if s.has.Events {
		wg.Go(func() {
			defer failOnPanic(s)
			never := eventlog.AwaitEvents{Sequence: orders, From: 0}
			if got := ask(s.Context(), doomed, never); !errors.Is(got.err, countersign.ErrClosed) {
				s.Errorf("%s: want ErrClosed when the handle is closed, got %s", describe(never), got)
			}
		})
	}
	<-begun
	if err := doomed.backend.Close(); err != nil {
		s.Errorf("close: %v", err)
	}
	wg.Wait()
	for i, one := range sessions {
		one.settle(last[i].req, last[i].got)
		one.compareAll()
	}
}
