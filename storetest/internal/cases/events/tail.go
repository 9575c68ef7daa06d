package events

import (
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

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
