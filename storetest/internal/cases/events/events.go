package events

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// Cases are about what random histories of events can't show, such as waits and the store's own clock.
var Cases = []suite.Case{
	{Group: "events", Name: "wake_those_who_wait", Needs: []suite.Need{suite.NeedEvents}, Run: awaitEvents},
	{Group: "events", Name: "numbers_belong_to_one_incarnation", Needs: []suite.Need{suite.NeedEvents}, Run: createAgain},
	{Group: "concurrency", Name: "tail_is_read_from_one_snapshot", Needs: []suite.Need{suite.NeedEvents}, Run: readTailDuringAppends},
	{Group: "events", Name: "have_the_time_of_the_store", Needs: []suite.Need{suite.AnyOf(suite.NeedEvents, suite.NeedReceipts, suite.NeedJobs)}, Run: useOwnClock},
}

// awaitEvents waits through one handle for events that another one appends.
func awaitEvents(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.Register(sample.StandardTypes...))
	other := s.DB.Handle()
	const brief = 20 * time.Millisecond
	for n := range uint64(3) {
		ctx, cancel := context.WithTimeout(t.Context(), brief)
		if err := other.AwaitEvents(ctx, eventlog.AwaitEvents{Sequence: sample.Orders, From: n}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("there is no event %d, and AwaitEvents must end with its context, got %v", n, err)
		}
		cancel()
		ctx, cancel = context.WithTimeout(t.Context(), suite.Patience(t))
		woken := make(chan error, 1)
		go func() {
			defer suite.FailOnPanic(t)
			woken <- other.AwaitEvents(ctx, eventlog.AwaitEvents{Sequence: sample.Orders, From: n})
		}()
		select {
		case err := <-woken:
			t.Fatalf("AwaitEvents returned before there was event %d: %v", n, err)
		case <-time.After(brief):
		}
		s.Send(model.Accepted, sample.AppendOf(sample.Notes(1)...))
		if err := <-woken; err != nil {
			t.Errorf("event %d was appended, but AwaitEvents returned %v", n, err)
		}
		cancel()
	}
	s.CompareAll()
}

// createAgain drops a namespace and appends to it again. Whoever names the old sequence gets an error,
// also if its number exists again.
func createAgain(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.Register(sample.StandardTypes...))
	var known []uint64
	for range 3 {
		s.Send(model.Accepted, sample.AppendOf(sample.Notes(2)...))
		tail, err := s.Store.ReadTail(t.Context(), eventlog.ReadTail{Sequence: sample.Orders})
		page, readErr := s.Store.ReadEvents(t.Context(), eventlog.ReadEvents{Sequence: sample.Orders, From: 1, Incarnation: tail.Incarnation})
		if err != nil || readErr != nil || len(page.Events) != 1 || page.Incarnation != tail.Incarnation {
			t.Fatalf("read event 1 with the incarnation that ReadTail returns: %v, %v, %+v, %+v", err, readErr, tail, page)
		}
		for _, old := range known {
			_, err := s.Store.ReadEvents(t.Context(), eventlog.ReadEvents{Sequence: sample.Orders, From: 1, Incarnation: old})
			waitErr := s.Store.AwaitEvents(t.Context(), eventlog.AwaitEvents{Sequence: sample.Orders, From: 1, Incarnation: old})
			for _, err := range []error{err, waitErr} {
				if e, ok := errors.AsType[*eventlog.IncarnationError](err); !ok || e.Expected != old || e.Actual != tail.Incarnation {
					t.Errorf("the namespace was dropped: want an *IncarnationError with %d and %d, got %v", old, tail.Incarnation, err)
				}
			}
		}
		known = append(known, tail.Incarnation)
		s.Send(model.Accepted, sample.Shop)
	}
	s.CompareAll()
}

// readTailDuringAppends reads the tail again and again while another handle appends. Without a filter, the last match
// is always just below the next number, unless the store reads the two from different states.
func readTailDuringAppends(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.Register(sample.StandardTypes...))
	s.Send(model.Accepted, sample.AppendOf(sample.Notes(1)...))
	reader := s.DB.Handle()
	var isDone atomic.Bool
	var wg sync.WaitGroup
	defer wg.Wait()
	defer isDone.Store(true)
	wg.Go(func() {
		defer suite.FailOnPanic(t)
		for !isDone.Load() {
			tail, err := reader.ReadTail(t.Context(), eventlog.ReadTail{Sequence: sample.Orders})
			if !model.Answered(tail, err).IsTransient() && (err != nil || tail.Last+1 != tail.Next) {
				t.Errorf("want Next and Last of a tail from one snapshot, got %+v, %v", tail, err)
				return
			}
		}
	})
	for range h.LimitRounds(30) {
		if got := s.UntilAnswered(sample.AppendOf(sample.Notes(1)...)); got.Err != nil && !got.IsTransient() {
			t.Fatalf("append: %v", got.Err)
		}
	}
}
