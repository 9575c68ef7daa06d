package jobhost

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// cancelPoll is how often a worker looks for cancelled jobs without a notice, at most. It does not
// look for jobs that are younger, so short jobs cost no reads.
const cancelPoll = 250 * time.Millisecond

// findTimeout is how long the database has for one look.
const findTimeout = 5 * time.Second

// A Watcher stops the handlers of cancelled jobs.
type Watcher struct {
	Source Cancellations
	// Started gets a value when a handler begins while no other one runs.
	Started <-chan struct{}
	// HasHandlerOfAge reports whether a handler runs whose job was claimed at least so long ago.
	HasHandlerOfAge func(age time.Duration) bool
	// Stop gets the result of each look.
	Stop func(cancelled []Job)
}

// Listen begins to listen for notices. The caller must run watch, which returns when ctx has ended.
func (w Watcher) Listen(ctx context.Context) (watch func()) {
	woken, leave := w.Source.Listen()
	return func() {
		defer func() { leave() }()
		var poll <-chan struct{} // nil while no handler runs
		for {
			started := w.Started
			if poll != nil {
				started = nil
			}
			age := cancelPoll
			select {
			case <-ctx.Done():
				return
			case <-started:
			case <-poll:
			case <-woken:
				leave()
				woken, leave = w.Source.Listen()
				age = 0
			}
			pause := cancelPoll
			if w.HasHandlerOfAge(age) {
				pause = max(pause, w.look(ctx))
			}
			poll = nil
			if w.HasHandlerOfAge(0) {
				poll = timer.After(pause)
			}
		}
	}
}

// look looks for cancelled jobs once, and returns when to look again.
func (w Watcher) look(ctx context.Context) time.Duration {
	ctx, cancel := context.WithTimeout(ctx, findTimeout)
	defer cancel()
	cancelled, pause, err := w.Source.Find(ctx)
	if err != nil {
		return time.Second // claims and renewals report the errors of the database
	}
	w.Stop(cancelled)
	return pause
}
