package ack

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
)

// withJobCancellation returns the context for the handler of a delivery. If that is a job, the context ends when the job is
// cancelled. Call stop when the handler has returned.
func withJobCancellation(ctx context.Context, d Delivery) (_ context.Context, stop func()) {
	j, ok := d.(*job)
	if !ok {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	h := &jobHandler{job: j, cancel: cancel}
	j.running.add(ctx, h)
	context.AfterFunc(ctx, func() { j.running.remove(h) })
	return ctx, func() { cancel(nil) }
}

// A jobHandler is one call of a handler for a job.
type jobHandler struct {
	job    *job
	cancel context.CancelCauseFunc
}

func (h *jobHandler) stopIfAmong(cancelled []jobhost.Job) {
	j := h.job
	if slices.Contains(cancelled, jobhost.Job{Scope: j.Scope, Number: j.Number}) {
		h.cancel(&occurrence.LeaseLostError{Lease: j.Lease, Current: j.Epoch + 1, State: occurrence.Cancelled})
	}
}

// runningJobs has the running handlers of a source. Nobody closes a source, so its watcher runs only while there are any.
type runningJobs struct {
	mu          sync.Mutex
	source      jobhost.Cancellations // nil if the store tells of none
	handlers    []*jobHandler
	cancelled   []jobhost.Job      // as last found; their handlers may not have begun yet
	stopWatcher context.CancelFunc // nil while none runs
}

func (r *runningJobs) connect(source jobhost.Cancellations) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.source = source
}

func (r *runningJobs) add(ctx context.Context, h *jobHandler) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.handlers = append(r.handlers, h)
	h.stopIfAmong(r.cancelled)
	if r.source == nil || r.stopWatcher != nil {
		return
	}
	ctx, r.stopWatcher = context.WithCancel(context.WithoutCancel(ctx))
	started := make(chan struct{}, 1)
	started <- struct{}{}
	watch := jobhost.Watcher{Source: r.source, Started: started, HasHandlerOfAge: r.hasHandlerOfAge, Stop: r.stopCancelled}.Listen(ctx)
	go watch()
}

func (r *runningJobs) remove(h *jobHandler) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.handlers = slices.DeleteFunc(r.handlers, func(other *jobHandler) bool { return other == h })
	if len(r.handlers) == 0 && r.stopWatcher != nil {
		r.stopWatcher()
		r.stopWatcher = nil
	}
}

func (r *runningJobs) hasHandlerOfAge(age time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.handlers, func(h *jobHandler) bool { return time.Since(h.job.AskedAt) >= age })
}

func (r *runningJobs) stopCancelled(cancelled []jobhost.Job) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cancelled = cancelled
	for _, h := range r.handlers {
		h.stopIfAmong(cancelled)
	}
}
