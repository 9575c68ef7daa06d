package flow

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
)

// A Signal is a kind of message to a flow, such as the webhook of a payment. Make one with [NewSignal].
type Signal[T any] struct{ name string }

// NewSignal returns a kind of signal. Its name is stored, so it must not change.
func NewSignal[T any](name string) Signal[T] { return Signal[T]{name} }

// A Recipient is a [Ref] or a [Child].
type Recipient interface{ address() flowstore.Ref }

func (g Signal[T]) check() error {
	if err := countersign.CheckIdentityWithin("signal's name", g.name, jobstep.MaxNameBytes); err != nil {
		return err
	}
	return checkStorable[T]()
}

// Send sends a signal to a flow, which keeps it until it waits for it. db can be a transaction, so a webhook's answer and its signal
// commit together. The error is an [*UnknownError] if there is no such flow, and a [*TooLateError] if it has ended or is being undone.
func (g Signal[T]) Send(ctx context.Context, db occurrence.Queue, to Recipient, value T) error {
	_, err := g.SendOnce(ctx, db, to, rand.Text(), value)
	return err
}

// SendOnce is Send with an id, such as that of the sender's event. If the flow has got this signal with the id before, nothing changes.
func (g Signal[T]) SendOnce(ctx context.Context, db occurrence.Queue, to Recipient, id string, value T) (isDuplicate bool, err error) {
	if to == nil {
		return false, &countersign.MalformedError{Field: "recipient", Reason: "is nil"}
	}
	if err := g.check(); err != nil {
		return false, err
	}
	if err := countersign.CheckIdentity("signal's id", id); err != nil {
		return false, err
	}
	text, err := jobstep.Encode(value)
	if err != nil {
		return false, err
	}
	flows, err := reach(ctx, db, to.address())
	if err != nil {
		return false, err
	}
	req := flowstore.Send{Flow: to.address(), Name: g.name, ID: id, Value: text}
	return sendUntilKnown(ctx, flows, func() (bool, error) { return flows.Flows().Send(ctx, req) })
}

// Await is the step that takes the oldest of these signals that the flow has not taken yet. If there is none, the flow waits. After the
// timeout, the outcome is [ErrTimeout], and a later signal stays for the next Await. With a timeout of 0, it waits for ever.
func (g Signal[T]) Await(f *Run, name string, timeout time.Duration) (T, error) {
	s, err := beginWith(f, flowstore.Step{Name: name, Kind: flowstore.KindAwait, Of: g.name}, []Option(nil), g.check())
	if err != nil {
		var none T
		return none, err
	}
	defer f.leave()
	signal, hasSignal := f.nextSignal(g.name)
	isLate := hasSignal && !s.Until.IsZero() && signal.At.After(s.Until)
	if s.Outcome == nil && hasSignal && !isLate {
		if _, err := decodeStored[T](signal.Value); err != nil {
			var none T
			return none, s.holdForSignal(signal, timeout, err)
		}
	}
	return perform[T](s, func() error {
		switch {
		case hasSignal && !isLate:
			return s.finishForward(flowstore.Outcome{Result: signal.Value, Signal: signal.Position})
		case isLate, !s.Until.IsZero() && !f.now.Before(s.Until):
			return s.finishForward(flowstore.Outcome{Failure: failureOf(fmt.Errorf("%w: signal %.80q in %s", ErrTimeout, g.name, s))})
		}
		return s.await(timeout, verdict{Release: flowstore.Release{Signal: s.Of, For: fmt.Sprintf("signal %.80q in %s", s.Of, s)}})
	})
}

// holdForSignal holds the flow for a signal that does not fit. The sender can be at fault, so an operator must be able to get past it.
func (s *step) holdForSignal(signal flowstore.Signal, timeout time.Duration, misfit error) error {
	if err := s.admitForward(); err != nil {
		return err
	}
	s.Misfit = signal.Position
	const text = "the flow is held, because signal %.80q for %s %v: deploy code that can read it, or give the step its outcome"
	return s.await(timeout, hold(text, signal.Name, s, misfit))
}

// await suspends the run, and stores the step with its timeout.
func (s *step) await(timeout time.Duration, v verdict) error {
	if !s.isStored() { // else its timeout was fixed when it began
		v.length = timeout
	}
	return s.suspend(v)
}

// nextSignal returns the oldest signal with a name that no step has taken.
func (f *Run) nextSignal(name string) (_ flowstore.Signal, found bool) {
	for _, signal := range f.signals {
		if signal.Name == name && !f.taken[signal.Position] {
			return signal, true
		}
	}
	return flowstore.Signal{}, false
}
