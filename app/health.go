package app

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/store"
)

const (
	probeTimeout = 900 * time.Millisecond // Kubernetes waits for a second by default
	pingTimeout  = 10 * time.Second       // a ping outlives its probe, or it could never finish opening a slow connection
	pingInterval = time.Second            // how long the result of a ping is used

	// pingName names an answer that does not exist. Reading it costs one look-up, whatever the size of the store.
	pingName = "countersign.health"

	defaultAlertAge = 10 * time.Minute
)

// A probe is a handler that is also served in the role Worker.
type probe struct{ http.Handler }

// Health returns the handler for the probes of an orchestrator or a load balancer. It answers 200 if the store answers, and 503 if it
// does not or if the service is stopping. It has no limits, so a long queue takes no process out of service.
//
// It answers within a second, and asks the store at most once a second. Its body tells nothing about your data.
func (s *Service) Health() http.Handler {
	return probe{http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "no-store")
		switch {
		case !s.isMade() || s.db == nil:
			http.Error(w, "the service has no store", http.StatusServiceUnavailable)
		case s.health.isStopping.Load():
			http.Error(w, "the service is stopping", http.StatusServiceUnavailable)
		case !s.health.ping(r.Context()):
			http.Error(w, "the store does not answer", http.StatusServiceUnavailable)
		default:
			_, _ = io.WriteString(w, "ok\n") // the client may be gone
		}
	})}
}

// Alerts returns the handler for your monitoring. It answers 503 if the store does not answer or can't write, or if work is late or
// stuck, such as a quarantined job.
//
// Each limit that you leave zero keeps its default. Stuck is always set, so FailedFlowsInARow defaults to 20. A zero
// Age is 10 minutes, or the longer of JobAge and EffectAge if both are positive.
//
// The body is JSON with the problems and the amounts of waiting work: see [observe.Monitor.Handler].
func (s *Service) Alerts(limits observe.Limits) http.Handler {
	limits.Stuck = true
	if limits.JobAge <= 0 || limits.EffectAge <= 0 { // otherwise the monitor takes the longer of them
		limits.Age = cmp.Or(limits.Age, defaultAlertAge)
	}
	var monitor *observe.Monitor
	if s != nil {
		monitor = s.Monitor
	}
	return probe{monitor.Handler(limits)}
}

// health knows whether the store answers. It does not use the monitor, whose reads grow with the store and can be minutes old.
type health struct {
	db         store.Backend
	isStopping atomic.Bool

	mu       sync.Mutex
	pinging  chan struct{} // is closed when the present ping has ended; nil if there is none
	endedAt  time.Time     // of the last ping
	answered bool          // its result
}

// ping reports whether the store has answered lately. Callers share one ping, so a flood of probes does not reach the store.
func (h *health) ping(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTimeout)
	defer cancel()
	h.mu.Lock()
	if h.pinging == nil && time.Since(h.endedAt) >= pingInterval {
		h.pinging = make(chan struct{})
		go h.read(context.WithoutCancel(ctx), h.pinging)
	}
	pinging := h.pinging
	h.mu.Unlock()
	if pinging != nil {
		select {
		case <-pinging:
		case <-ctx.Done():
			return false
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.answered
}

// read pings the store, and closes done. The read is urgent, because a process whose handlers use all connections is busy, not broken.
func (h *health) read(ctx context.Context, done chan struct{}) {
	ctx, cancel := context.WithTimeout(runner.Urgent(ctx), pingTimeout)
	defer cancel()
	_, err := h.db.ReadAnswer(ctx, pingName, pingName)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.answered = err == nil
	h.endedAt = time.Now()
	h.pinging = nil
	close(done)
}
