package natsjetstream

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
)

// timeoutsBeforeWarning is how many refreshes in a row must go unanswered. They take over 20 seconds, which is longer
// than the election of a leader.
const timeoutsBeforeWarning = 3

// A silenceWatch warns while the server doesn't answer. A fetch from a frozen server ends without an error, so the
// outage would look like an empty stream. The watch only reads the results of refreshes, and sends no request itself.
type silenceWatch struct {
	hasAnswered atomic.Bool  // a server also ignores a client that may fetch but not ask, and that is no outage
	timeouts    atomic.Int64 // since the latest answer
}

// note takes the result of one refresh.
func (w *silenceWatch) note(ctx context.Context, err error) {
	if err == nil {
		w.hasAnswered.Store(true)
		w.timeouts.Store(0)
		return
	}
	isTimeout := errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil
	if !isTimeout || !w.hasAnswered.Load() {
		return
	}
	if w.timeouts.Add(1) >= timeoutsBeforeWarning {
		slog.WarnContext(ctx, module+": the server does not answer: check it, and in a cluster connect with nats.PingInterval(5*time.Second), so that the client soon tries another node")
	}
}
