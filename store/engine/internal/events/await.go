package events

import (
	"context"
	"strings"
	"time"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
)

const noEvent = "eventlog: no further event has come"

// AwaitEvents implements [eventlog.Store].
func (e *Events) AwaitEvents(ctx context.Context, req eventlog.AwaitEvents) error {
	if err := e.check(ctx, req.Check()); err != nil {
		return runner.StillPending(ctx, noEvent, err)
	}
	req.Sequence = req.Sequence.Named()
	wait := runner.Wait{Pending: noEvent}
	for {
		if done, err := e.awaitOnce(ctx, req, &wait); done || err != nil {
			return runner.ExplainWaitInTx(err)
		}
	}
}

// awaitOnce checks whether the events exist. If not, it waits until it is woken or must
// poll again.
func (e *Events) awaitOnce(ctx context.Context, req eventlog.AwaitEvents, wait *runner.Wait) (done bool, err error) {
	woken, leave := e.shared.Signals.Listen(notice(req.Sequence))
	defer leave()
	var pause time.Duration
	err = wait.Look(ctx, func() (err error) {
		done, pause, err = e.lookForEvents(ctx, req)
		return err
	})
	if done || err != nil {
		return done, err
	}
	due, stopTimer := timer.Start(pause)
	defer stopTimer()
	select {
	case <-woken:
	case <-due:
	case <-ctx.Done():
	}
	return false, runner.StillPending(ctx, noEvent, store.CheckContext(ctx))
}

// lookForEvents reports whether the events exist, and otherwise when to look again.
func (e *Events) lookForEvents(ctx context.Context, req eventlog.AwaitEvents) (exist bool, pause time.Duration, err error) {
	var tail eventlog.Tail
	var look feedLook
	if req.Sequence == Feed {
		look, err = e.lookForWait(ctx, req)
		tail = look.sequence.Tail()
	} else {
		tail, err = e.ReadTail(ctx, eventlog.ReadTail{Sequence: req.Sequence})
	}
	if err == nil {
		err = eventrules.CheckNumber(req.Sequence, req.From, req.Incarnation, tail)
	}
	if err != nil || tail.Next > req.From {
		return err == nil, 0, err
	}
	pause, err = e.db.Watch(ctx, e.shared.Heard)
	return false, look.shorten(pause), err
}

// wake wakes the callers that wait for events of the sequence.
func (e *Events) wake(s eventlog.Sequence) {
	if e != nil {
		e.shared.Signals.Wake(notice(s.Named()))
	}
}

// notice names a sequence to those who wait for its events, in this process and in others.
func notice(s eventlog.Sequence) string {
	return strings.Join([]string{s.Namespace.EventStore, s.Namespace.Name, s.Name}, "\x1f")
}
