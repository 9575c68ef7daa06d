package storetest

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/eventlog"
)

var eventCases = []Case{
	{Group: "events", Name: "wake_those_who_wait", Needs: []Need{NeedEvents}, Run: awaitEvents},
	{Group: "events", Name: "numbers_belong_to_one_incarnation", Needs: []Need{NeedEvents}, Run: createAgain},
	{Group: "events", Name: "have_the_time_of_the_store", Needs: []Need{anyOf(NeedEvents, NeedReceipts, NeedJobs)}, Run: useOwnClock},
}

// awaitEvents waits through one handle for events that another one appends.
func awaitEvents(t T, h Harness) {
	s := newSession(t, h)
	s.send(accepted, register(standardTypes...))
	other := s.db.handle()
	const brief = 20 * time.Millisecond
	for n := range uint64(3) {
		ctx, cancel := context.WithTimeout(t.Context(), brief)
		if err := other.AwaitEvents(ctx, eventlog.AwaitEvents{Sequence: orders, From: n}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("there is no event %d, and AwaitEvents must end with its context, got %v", n, err)
		}
		cancel()
		ctx, cancel = context.WithTimeout(t.Context(), patience(t))
		woken := make(chan error, 1)
		go func() {
			defer failOnPanic(t)
			woken <- other.AwaitEvents(ctx, eventlog.AwaitEvents{Sequence: orders, From: n})
		}()
		select {
		case err := <-woken:
			t.Fatalf("AwaitEvents returned before there was event %d: %v", n, err)
		case <-time.After(brief):
		}
		s.send(accepted, appendOf(notes(1)...))
		if err := <-woken; err != nil {
			t.Errorf("event %d was appended, but AwaitEvents returned %v", n, err)
		}
		cancel()
	}
	s.compareAll()
}

// createAgain drops a namespace and appends to it again. Whoever names the old sequence gets an error,
// also if its number exists again.
func createAgain(t T, h Harness) {
	s := newSession(t, h)
	s.send(accepted, register(standardTypes...))
	var known []uint64
	for range 3 {
		s.send(accepted, appendOf(notes(2)...))
		tail, err := s.store.ReadTail(t.Context(), eventlog.ReadTail{Sequence: orders})
		page, readErr := s.store.ReadEvents(t.Context(), eventlog.ReadEvents{Sequence: orders, From: 1, Incarnation: tail.Incarnation})
		if err != nil || readErr != nil || len(page.Events) != 1 || page.Incarnation != tail.Incarnation {
			t.Fatalf("read event 1 with the incarnation that ReadTail returns: %v, %v, %+v, %+v", err, readErr, tail, page)
		}
		for _, old := range known {
			_, err := s.store.ReadEvents(t.Context(), eventlog.ReadEvents{Sequence: orders, From: 1, Incarnation: old})
			waitErr := s.store.AwaitEvents(t.Context(), eventlog.AwaitEvents{Sequence: orders, From: 1, Incarnation: old})
			for _, err := range []error{err, waitErr} {
				if e, ok := errors.AsType[*eventlog.IncarnationError](err); !ok || e.Expected != old || e.Actual != tail.Incarnation {
					t.Errorf("the namespace was dropped: want an *IncarnationError with %d and %d, got %v", old, tail.Incarnation, err)
				}
			}
		}
		known = append(known, tail.Incarnation)
		s.send(accepted, shop)
	}
	s.compareAll()
}
