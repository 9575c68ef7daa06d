package flows

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
)

// The signals that all flows know. An Await can also have one of its own.
const (
	webhook  = "webhook"
	position = "position" // no step takes it, and it may be left unread
)

// A signal is one that was accepted. Those of one name and one flow are numbered from 1, and the number is also their value.
type signal struct {
	name   string
	number int
}

func kindOfSignal(name string) flow.Signal[int] {
	if name == position {
		return flow.NewSignal[int](name).MayBeLeftUnread()
	}
	return flow.NewSignal[int](name)
}

func (s statement) signalIn(round int) string {
	if s.hasOwnSignal {
		return "decision " + s.idIn(round)
	}
	return webhook
}

// await makes an Await or an AwaitOnly, and checks that each signal is taken by one step.
func (r *run) await(s statement, round int) error {
	w := r.world
	b := r.books
	step, name := s.nameIn(round), s.signalIn(round)
	wait := kindOfSignal(name).Await
	if s.isClosing {
		wait = kindOfSignal(name).AwaitOnly
	}
	r.beginWait(step)
	number, err := wait(r.f, step, s.length)
	isTimeout := errors.Is(err, flow.ErrTimeout)
	if isTimeout {
		r.endWait(step, s.length)
	}
	w.locked(func() {
		got := signal{name, number}
		other, isTaken := b.taken[got]
		switch {
		case r.isChecker && b.outcomes[step] == "": // it may only pretend
		case isTimeout && s.isClosing && !w.notClosing[s.id] && b.signals[name] > 0:
			w.fail("step %q of %s has timed out, and its signal was accepted", step, b.key)
		case err != nil:
		case isTaken && other != step:
			w.fail("steps %q and %q of %s have both taken %v", other, step, b.key, got)
		case number < 1 || number > b.signals[name]:
			w.fail("step %q of %s has taken %v, and %d were sent", step, b.key, got, b.signals[name])
		default:
			b.taken[got] = step
		}
	})
	return r.see(step, strconv.Itoa(number), err)
}

func (w *world) anySignal() string {
	if len(w.ownSignals) > 0 && !w.oneIn(3) {
		return pick(w.Rand, w.ownSignals...)
	}
	return pick(w.Rand, webhook, webhook, position)
}

// signal sends a flow its next signal of a name. Sometimes it then sends that again, or another one.
func (w *world) signal(b *flowBooks, name string) {
	var isDuplicate bool
	send := func(number int) error {
		return w.asUser(func(ctx context.Context, db occurrence.Queue) (err error) {
			isDuplicate, err = kindOfSignal(name).SendOnce(ctx, db, b.ref(), strconv.Itoa(number), number)
			return err
		})
	}
	number := b.signals[name] + 1
	isTooLateNow := w.isTooLateFor(b, name)
	err := send(number)
	w.show("a user sends %q %d to %s: %v", name, number, b.key, err)
	switch {
	case err == nil:
		b.signals[name] = number
		if isTooLateNow {
			w.fail("%s accepts %q %d, though it is too late", b.key, name, number)
		}
	case !isTooLate(err):
		w.must(err)
	case !isTooLateNow && !w.isTooLateFor(b, name): // a repetition takes time
		w.fail("%s refuses %q %d without a reason: %v", b.key, name, number, err)
	}
	if last := b.signals[name]; last > 0 && w.strikes(20) {
		w.must(send(last))
		if !isDuplicate {
			w.fail("%q %d of %s is accepted twice", name, last, b.key)
		}
	}
	if err == nil && w.strikes(20) {
		w.signal(b, name)
	}
}

// isTooLateFor reports whether a flow must refuse a new signal.
func (w *world) isTooLateFor(b *flowBooks, name string) bool {
	w.listUnfinished()
	history := w.historyOf(b)
	isClosed := slices.ContainsFunc(history.Steps, func(step flowstore.Step) bool {
		isOver := step.Outcome != nil || (!step.Until.IsZero() && !w.Now().Before(step.Until))
		return step.IsClosing && step.Of == name && (isOver || b.signals[name] > 0)
	})
	return isClosed || history.Undoing != nil || !b.job.EndedAt.IsZero()
}

// takenIn returns the Awaits that have a result, by the names of their signals.
func takenIn(history flowstore.History) map[string][]flowstore.Step {
	taken := map[string][]flowstore.Step{}
	for _, step := range history.Steps {
		if step.Kind == flowstore.KindAwait && step.HasSucceeded() {
			taken[step.Of] = append(taken[step.Of], step)
		}
	}
	return taken
}

// checkSignals checks that no accepted signal has vanished, after all flows have ended. Those that no step has taken are listed until
// an operator dismisses them, and stay in the history even then.
func (w *world) checkSignals() {
	store, err := flowstore.Reach(w.ctx, w.db, queue, w.flows[0].job.ID)
	w.must(err)
	list := func() []flowstore.Unread {
		all, err := store.Flows().ListUnread(w.ctx, queue)
		w.must(err)
		return all
	}
	listed := map[string]int{}
	for _, unread := range list() {
		listed[unread.Flow.Job()] = unread.Signals
		w.must(store.Flows().Dismiss(w.ctx, flowstore.Dismiss{Flow: unread.Flow, Operator: operator}))
	}
	if len(listed) > 0 && len(list()) > 0 {
		w.fail("dismissed flows are still listed: %v", list())
	}
	for _, b := range w.flows {
		if unread := w.countUnread(b); unread != listed[b.job.ID] {
			w.fail("%s has left %d signals unread, and is listed with %d", b.key, unread, listed[b.job.ID])
		}
	}
}

// countUnread returns how many signals of a flow need attention. It checks that steps have taken the oldest ones in their order, and
// that the history shows the rest.
func (w *world) countUnread(b *flowBooks) (unread int) {
	if len(b.signals) == 0 {
		return 0
	}
	history := w.historyOf(b)
	taken := takenIn(history)
	values := map[string][]string{}
	for _, untaken := range history.Untaken() {
		values[untaken.Name] = append(values[untaken.Name], string(untaken.Value))
	}
	for _, name := range slices.Sorted(maps.Keys(b.signals)) {
		var found, accepted []string
		for _, step := range taken[name] {
			found = append(found, string(step.Outcome.Result))
		}
		for i := range b.signals[name] {
			accepted = append(accepted, strconv.Itoa(i+1))
		}
		if !slices.Equal(slices.Concat(found, values[name]), accepted) {
			w.fail("%s has accepted %v of %q, has taken %v, and keeps %v", b.key, accepted, name, found, values[name])
		}
		if name != position {
			unread += len(accepted) - len(found)
		}
	}
	return unread
}
