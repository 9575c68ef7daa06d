package flow

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
)

// A Signal is a kind of message to a flow, such as the webhook of a payment. Make one with [NewSignal].
type Signal[T any] struct {
	name        string
	mayBeUnread bool
}

// NewSignal returns a kind of signal. Its name is stored, so it must not change.
func NewSignal[T any](name string) Signal[T] { return Signal[T]{name: name} }

// MayBeLeftUnread returns the same kind of signal, declared as one that a flow need not take, such as a parcel's position. Without
// that, a flow that ends with unread signals is logged, and is listed for an operator.
//
//	var Moved = flow.NewSignal[Position]("moved").MayBeLeftUnread()
func (g Signal[T]) MayBeLeftUnread() Signal[T] {
	g.mayBeUnread = true
	return g
}

// A Recipient is a [Ref] or a [Child].
type Recipient interface{ address() flowstore.Ref }

func (g Signal[T]) check() error {
	if err := countersign.CheckIdentityWithin("signal's name", g.name, jobstep.MaxNameBytes); err != nil {
		return err
	}
	return checkStorable[T]()
}

// Send sends a signal to a flow, which keeps it until it waits for it. db can be a transaction, so a webhook's answer and its signal
// commit together. The error is an [*UnknownError] if there is no such flow, and a [*TooLateError] if it has ended, is being undone,
// or has closed the signal with [Signal.AwaitOnly]. At the flow's limit of steps and signals, it is a [*countersign.LimitError].
func (g Signal[T]) Send(ctx context.Context, db occurrence.Queue, to Recipient, value T) error {
	_, err := g.SendOnce(ctx, db, to, rand.Text(), value)
	return err
}

// SendOnce is Send with an id, such as that of the sender's event. If the flow has got this signal with the id before, nothing changes,
// and there is no error, even if it is now too late.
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
	req := flowstore.Send{Flow: to.address(), Name: g.name, ID: id, Value: text, MayBeUnread: g.mayBeUnread}
	return sendUntilKnown(ctx, flows, func() (bool, error) { return flows.Flows().Send(ctx, req) })
}

// Await is the step that takes the oldest of these signals that the flow has not taken yet. If there is none, the flow waits. After the
// timeout, the outcome is [ErrTimeout], and a later signal stays for the next Await. With a timeout of 0, it waits for ever.
//
// Use [Signal.AwaitOnly] if the flow takes only one such signal.
func (g Signal[T]) Await(f *Run, name string, timeout time.Duration) (T, error) {
	return g.await(f, name, timeout, false)
}

// AwaitOnly is [Signal.Await] for a signal that the flow takes only once, such as a payment or a decision. It closes the signal: from
// the moment that the wait has one to take, and from its deadline by the store's clock, senders get a [*TooLateError]. A further wait
// for a closed signal holds the flow.
func (g Signal[T]) AwaitOnly(f *Run, name string, timeout time.Duration) (T, error) {
	return g.await(f, name, timeout, true)
}

func (g Signal[T]) await(f *Run, name string, timeout time.Duration, closes bool) (T, error) {
	var none T
	s, err := beginWith(f, flowstore.Step{Name: name, Kind: flowstore.KindAwait, Of: g.name}, []Option(nil), g.check())
	if err != nil {
		return none, err
	}
	defer f.leave()
	if err := s.noteClosing(closes); err != nil {
		return none, err
	}
	signal, hasSignal := f.nextSignal(g.name)
	isLate := hasSignal && s.IsAfterDeadline(signal.At)
	switch {
	case s.Outcome != nil:
	case hasSignal && !isLate:
		if _, err := decodeStored[T](signal.Value); err != nil {
			return none, s.holdForSignal(signal, timeout, err)
		}
	case s.hasReachedLimit():
		return none, s.holdAtLimit(timeout)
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

// noteClosing decides whether a wait closes its signal, and holds the flow if another one has closed it.
//
// A wait that the code has changed into an Await keeps its signal closed until a further one needs it. That change alone can be the
// old code of a deployment that is under way.
func (s *step) noteClosing(closes bool) error {
	f := s.run
	closer := f.closing[s.Of]
	if closer != s.Name && f.noLongerCloses[closer] {
		closer = ""
		delete(f.closing, s.Of)
		f.reclosed[s.Of] = true
	}
	isFirst := closer == "" || closer == s.Name
	switch {
	case isFirst && !closes && !s.IsClosing:
		return nil
	case isFirst && !closes:
		f.noLongerCloses[s.Name] = true
	case isFirst && s.Outcome != nil && !s.IsClosing: // it was made by an Await
		f.reclosed[s.Of] = true
	case isFirst:
	case s.Outcome != nil:
		return nil
	case f.removed[closer] && f.stored[closer].Outcome == nil: // this wait takes the place of that one
	default:
		if err := s.admitForward(); err != nil {
			return err
		}
		const text = "%s waits for signal %.80q, which step %.80q has closed: if the signal can come again, use Await instead of AwaitOnly in that step"
		return f.holdForCode(text, s, s.Of, closer)
	}
	s.IsClosing = true
	f.closing[s.Of] = s.Name
	return nil
}

// storeClosings writes which signals the code has closed or opened, once it has matched the whole history. That can't wait for the end
// of the run: the next step can take long, and a run that ends in doubt or is held writes no closings.
func (f *Run) storeClosings() error {
	if len(f.reclosed) == 0 {
		return nil
	}
	if _, err := f.update(flowstore.Update{Closings: f.changedClosings()}); err != nil {
		return err
	}
	clear(f.reclosed)
	return nil
}

// changedClosings returns what the run has changed about closed signals, beyond the steps that it writes.
func (f *Run) changedClosings() (closings []flowstore.Closing) {
	for _, signal := range slices.Sorted(maps.Keys(f.reclosed)) {
		closing := flowstore.Closing{Signal: signal}
		if closer := f.stored[f.closing[signal]]; closer != nil { // a new wait closes the signal when it is written
			closing.Step = closer.Name
		}
		closings = append(closings, closing)
	}
	return closings
}

// hasReachedLimit reports whether the flow has become too large for a further signal while this wait could still have taken one.
func (s *step) hasReachedLimit() bool {
	f := s.run
	if max(f.count, s.Position)+len(f.signals) < flowstore.MaxEntries {
		return false
	}
	return len(f.signals) == 0 || !s.IsAfterDeadline(f.signals[len(f.signals)-1].At)
}

// holdAtLimit holds a flow whose signal can no longer be sent. A timeout would blame the sender, and could undo what was paid for.
func (s *step) holdAtLimit(timeout time.Duration) error {
	if err := s.admitForward(); err != nil {
		return err
	}
	const text = "the flow is held, because it has reached its limit of %d steps, signals and children, so signal %.80q for %s can no longer be sent: " +
		"give the step its outcome, or cancel the flow"
	v := hold(text, flowstore.MaxEntries, s.Of, s)
	v.Signal = s.Of // one can have come since the history was read
	return s.await(timeout, v)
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
