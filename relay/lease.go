package relay

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

// A claimLease is the lease that the tasks of one claim share. Nearly all of them end before it has to be renewed. The
// others then get leases of their own, so that an owner that is locked or lost takes no other with it.
type claimLease struct {
	renewal *timer.Timer
	tasks   atomic.Int64 // that have not ended
}

// A lease is a task's part of a [claimLease].
type lease struct {
	shared *claimLease
	leave  sync.Once
	own    *runner.Lease // nil until the task has outlasted the shared one
	held   context.Context
}

// shareLease gives the tasks of a claim their lease.
func shareLease(tasks []*task) {
	shared := new(claimLease)
	shared.tasks.Store(int64(len(tasks)))
	due := MaxLease
	for _, t := range tasks {
		t.lease.shared = shared
		due = min(due, t.untilRenewal())
	}
	shared.renewal = timer.AfterFunc(due, func() {
		for _, t := range tasks {
			t.lease.leave.Do(t.holdAlone)
		}
	})
}

func (t *task) untilRenewal() time.Duration { return time.Until(t.AskedAt.Add(t.o.Lease / 3)) }

func (t *task) holdAlone() {
	t.lease.held, t.lease.own = runner.Hold(t.ctx, t.AskedAt, runner.Terms{
		Length:  t.o.Lease,
		Renew:   t.renew,
		Expired: func(err error) error { return &LeaseExpiredError{Owner: t.Owner, Err: err} },
	})
	context.AfterFunc(t.lease.held, func() { t.cancel(context.Cause(t.lease.held)) })
}

// renew renews the lease, and records what was published until now.
func (t *task) renew(ctx context.Context) error {
	req := t.request()
	req.Renew = t.o.Lease
	_, err := t.store.SettleEffects(ctx, req)
	if err == nil {
		t.mu.Lock()
		t.results = t.results[len(req.Results):]
		t.mu.Unlock()
	}
	return err
}

// isStopped reports whether no other publication should begin.
func (t *task) isStopped() bool {
	switch {
	case t.isStopping():
		return true
	case t.untilRenewal() > 0:
		return t.ctx.Err() != nil
	}
	t.lease.leave.Do(t.holdAlone) // after a pause of the process, the timer may not have fired yet
	return t.lease.own.Ready(t.lease.held) != nil
}

// leaveLease ends the task's context, and its renewals.
func (t *task) leaveLease() {
	t.cancel(nil)
	t.lease.leave.Do(func() {})
	if t.lease.own != nil {
		t.lease.own.Close()
	}
	if t.lease.shared.tasks.Add(-1) == 0 {
		t.lease.shared.renewal.Stop()
	}
}
