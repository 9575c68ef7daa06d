package observe

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// A reading is the latest result of a read of the store, which all callers share. It is safe for concurrent use.
type reading[T any] struct {
	read     func() (T, error)
	interval time.Duration

	mu     sync.Mutex
	done   chan struct{} // is closed when the present read has ended; nil if there is none
	next   time.Time     // no read begins before
	result T
	err    error
}

func newReading[T any](interval time.Duration, read func() (T, error)) *reading[T] {
	return &reading[T]{read: read, interval: interval, err: noAnswer{}}
}

// get begins a read if it is time, and waits for it at most longestWait.
func (r *reading[T]) get(ctx context.Context) (T, error) {
	r.mu.Lock()
	if r.done == nil && !time.Now().Before(r.next) {
		r.done = make(chan struct{})
		go r.refresh(r.done) // it goes on without this caller
	}
	done := r.done
	r.mu.Unlock()
	if done != nil {
		due, stopTimer := timer.Start(longestWait)
		defer stopTimer()
		select {
		case <-done:
		case <-due:
		case <-ctx.Done():
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.result, r.err
}

// refresh reads the store, and closes done.
func (r *reading[T]) refresh(done chan struct{}) {
	began := time.Now()
	result, err := r.read()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result, r.err, r.done = result, err, nil
	pause := r.interval
	if err == nil {
		pause = max(pause, min(idleShare*time.Since(began), longestPause))
	}
	r.next = began.Add(pause)
	close(done)
}
