package occurrence

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
)

// A FlowController sends signals to flows, and cancels them. Every backend, each of its transactions and the remote
// client implement it. Call it through package flow, which has the types and the errors. Override it in a wrapper to
// see or refuse these writes.
type FlowController interface {
	// SignalFlow stores a signal, and wakes the flow if that waits for it. It is a duplicate if the flow has got a
	// signal with the same name and id. You can repeat it after an unknown outcome.
	SignalFlow(ctx context.Context, req SignalFlow) (isDuplicate bool, err error)

	// CancelFlow asks a flow to undo its steps. One that has never run ends at once. You can repeat it.
	CancelFlow(ctx context.Context, req CancelFlow) error
}

// SignalFlow is the request of [FlowController.SignalFlow].
type SignalFlow struct {
	Scope  countersign.Scope
	Flow   string // the flow's name
	FlowID string // the id with which it was started

	Signal   string // the signal's name
	SignalID string
	Value    []byte // JSON

	MayBeUnread bool // no alarm is raised if the flow ends without reading it

	Operator, Reason string // with an operator, the signal is listed in the audit log
}

// CancelFlow is the request of [FlowController.CancelFlow].
type CancelFlow struct {
	Scope  countersign.Scope
	Flow   string // the flow's name
	FlowID string // the id with which it was started

	Operator, Reason string // with an operator, the cancellation is listed in the audit log
}

// A flowHost is a task as a flow sees it. It implements [jobstep.Host].
type flowHost struct{ t *task }

// flowWorker keeps the embedded field of [Worker] unexported.
type flowWorker = jobstep.WorkerCarrier[Queue, ClaimOccurrences, *Worker]

func (h flowHost) BeginRun() bool { return !h.t.hasFlowBegun.Swap(true) }

func (h flowHost) Logger() *slog.Logger { return h.t.logOfJob() }

func (h flowHost) GuardTx(ctx context.Context, transact jobstep.Transact) error {
	return h.t.guardTx(ctx, transact)
}

func (h flowHost) PauseRenewals(ctx context.Context) (resume func(), err error) {
	return h.t.pauseRenewals(ctx)
}

func (h flowHost) IsInterrupted() bool { return h.t.ctx.Err() != nil }

func (h flowHost) CutOff() jobstep.CutOff { return h.t.cutOff() }

func (flowHost) Postponement(err error) (delay time.Duration, isPostponed bool) {
	early, isPostponed := errors.AsType[*notYet](err)
	if !isPostponed {
		return 0, false
	}
	return early.delay, true
}

func (h flowHost) CheckThrottle(t *jobstep.Throttle) (pausesLimit bool, mistake error) {
	return h.t.checkThrottle(t)
}

func (h flowHost) HasNamedRate() bool {
	hasRate := func(l *Limit) bool { return l.definition.RateLimit != RateLimit{} }
	return slices.ContainsFunc(h.t.options[h.t.Trigger].Limits, hasRate)
}

func (h flowHost) IsStarved(err error) bool { return h.t.starvation.Explains(err) }

func (h flowHost) SettleWith(settle func(ctx context.Context) error) { h.t.flowEnd.Store(&settle) }

var errFlowSkipped = errors.New("occurrence: a middleware has returned nil without calling the handler of a flow")

// releaseWith lets a flow release the job.
func (t *task) releaseWith(ctx context.Context, release func(ctx context.Context) error) error {
	err := release(ctx)
	if lost, ok := errors.AsType[*LeaseLostError](err); ok && lost.State == Cancelled { // frees its order key
		_, err = t.queue.ReleaseOccurrence(ctx, ReleaseOccurrence{Scope: t.Scope, Lease: t.Lease})
	}
	return err
}
