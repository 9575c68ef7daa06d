package flow

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/untyped"
)

// A Source is something that [First] waits for.
type Source struct {
	winner Winner // nil for a time limit
	limit  timeLimit

	stored  flowstore.Source
	child   flowstore.Ref
	problem error

	// decode reads a value. Its error is a clause about that, and deliver hands it to the handler.
	decode func(text []byte) (deliver func(*Run), err error)
}

// A Winner is the [Signal] or the [Child] that has come first. Compare it with ==.
type Winner interface{ isWinner() }

func (Signal[T]) isWinner()  {}
func (Child[Out]) isWinner() {}

// Into returns the signal as a source for [First]. If it wins, its value goes to into, which can be nil.
//
//go:noinline
func (g Signal[T]) Into(into *T) Source { return untypedSignal(g).source(g, into) }

// source does the work of [Signal.Into]. winner is the typed signal, which the handler compares with its own.
//
//go:noinline
func (g untypedSignal) source(winner Winner, into any) Source {
	return Source{winner: winner, stored: flowstore.Source{Signal: g.name}, problem: g.check(into), decode: decoderInto(into)}
}

// Into is [Signal.Into] for the child's result.
//
//go:noinline
func (c Child[Out]) Into(into *Out) Source { return untypedChild(c).source(c, into) }

// source is [untypedSignal.source] for a child.
//
//go:noinline
func (c untypedChild) source(winner Winner, into any) Source {
	return Source{winner: winner, stored: flowstore.Source{Child: c.step}, child: c.ref, decode: decoderInto(into)}
}

// After is a timeout for [First]. With 0, First takes only what is there already.
func After(d time.Duration) Source { return Source{limit: after(d)} }

// Until is a deadline for [First]. If the same deadline has fired in the previous round, the flow is held, unless it
// has waited or taken a signal since. So a loop that forgets to move its date does not repeat its effects.
func Until(t time.Time) Source { return Source{limit: until(t)} }

// decoderInto returns the function decode of a [Source]. into is a pointer, which can be a nil *T.
func decoderInto(into any) func(text []byte) (func(*Run), error) {
	return func(text []byte) (func(*Run), error) {
		if reflect.ValueOf(into).IsNil() {
			return func(*Run) {}, nil
		}
		value := untyped.New(untyped.TypeOf(into))
		var unknownField string
		var err error
		if text != nil {
			unknownField, err = decodeAndCompare(text, value)
		}
		return func(f *Run) {
			untyped.Copy(into, value)
			if unknownField != "" {
				f.notePartialValue(text, value)
			}
		}, err
	}
}

// First is the step that waits for the first of several signals and children. The other signals stay, and the other children go on. A
// child that has failed wins with its final error. If [After] or [Until] comes first, there is no winner, and the error is [ErrTimeout].
//
// What came first wins, also if no worker has run in between. You can add and remove sources while flows are running,
// but a flow is held if your code no longer lists its stored winner.
func First(f *Run, name string, sources ...Source) (Winner, error) {
	w, problem := newFirstWait(sources)
	s := f.newStep(name, flowstore.KindFirst, "")
	if err := s.begin(problem); err != nil {
		return nil, err
	}
	defer f.leave()
	w.step = s
	for _, source := range w.sources {
		if source.stored.Signal == "" && !f.hasStarted(source.stored.Child, source.child) {
			return nil, f.holdForCode("%s waits for a child that this flow has not started", s)
		}
	}
	if s.Outcome == nil {
		if err := w.decide(); err != nil {
			return nil, err
		}
	}
	return w.outcome()
}

// A firstWait is the step of one call of [First].
type firstWait struct {
	*step
	sources []Source // without the time limit
	ends    timeLimit
}

func newFirstWait(sources []Source) (*firstWait, error) {
	w := &firstWait{}
	for _, source := range sources {
		switch {
		case source.problem != nil:
			return nil, source.problem
		case source.winner != nil:
			w.sources = append(w.sources, source)
		case source.limit == timeLimit{}:
			return nil, errors.New("one of its sources is the zero value")
		case w.ends != timeLimit{}:
			return nil, errors.New("it has two time limits: pass only the earlier one")
		default:
			w.ends = source.limit
		}
	}
	if len(sources) == 0 {
		return nil, errors.New("it has no source, and would wait for ever")
	}
	return w, nil
}

// An arrival is a source that has come.
type arrival struct {
	source int // its place in the list
	at     time.Time
	signal flowstore.Signal // zero for a child
}

func (a *arrival) isBefore(other *arrival) bool {
	return other == nil || a.at.Before(other.at) || (a.at.Equal(other.at) && a.source < other.source)
}

// firstArrival returns the source that has come first, or nil. The order of signals is known, whatever the clock has said.
func (w *firstWait) firstArrival() *arrival {
	f := w.run
	var ofSignals, ofChildren *arrival
	for i, source := range w.sources {
		if source.stored.Signal != "" {
			signal, found := f.nextSignal(source.stored.Signal)
			if found && (ofSignals == nil || signal.Position < ofSignals.signal.Position) {
				ofSignals = &arrival{source: i, at: signal.At, signal: signal}
			}
			continue
		}
		child := f.stored[source.stored.Child]
		if ended := (&arrival{source: i, at: child.At}); child.Outcome != nil && ended.isBefore(ofChildren) {
			ofChildren = ended
		}
	}
	if ofSignals != nil && ofSignals.isBefore(ofChildren) {
		return ofSignals
	}
	return ofChildren
}

// decide stores the outcome of a wait that has none, or suspends the run.
func (w *firstWait) decide() error {
	f := w.run
	checked := w.AwaitedSignals()
	w.Sources = nil
	for _, source := range w.sources {
		w.Sources = append(w.Sources, source.stored)
	}
	if !w.isStored() {
		w.Until = w.ends.deadline
	}
	signals := w.AwaitedSignals()
	if err := w.checkOpenInRound(signals); err != nil {
		return err
	}
	added := slices.DeleteFunc(slices.Clone(signals), func(name string) bool { return slices.Contains(checked, name) })
	if err := w.checkOpenSinceEarlierRounds(added); err != nil {
		return err
	}

	first := w.firstArrival()
	if first != nil && !w.IsAfterDeadline(first.at) {
		return w.take(*first)
	}
	if err := w.checkDeadline(); err != nil {
		return err
	}
	if len(signals) > 0 && w.hasReachedLimit() {
		return w.holdAtLimit(signals[0], w.ends)
	}
	if first != nil || w.isTimeUp() {
		return w.complete(func() error {
			return w.finishForward(flowstore.Outcome{Failure: failureOf(fmt.Errorf("%w: %s in %s", ErrTimeout, w.describe(), w.step))})
		})
	}
	release := flowstore.Release{IsFirst: true, For: fmt.Sprintf("%s in %s", w.describe(), w.step)}
	if len(signals) > 0 {
		release.Signal = signals[0]
	}
	children := w.children()
	release.Children = f.keysOf(children)
	release.NeedsRecheck = f.countChildren() > len(children) // a deployment can add one of the others
	if err := w.admitBesideChildren(children); err != nil {
		return err
	}
	return w.wait(w.ends, verdict{Release: release})
}

// take stores a source as the winner. Its value is decoded first, so that Check finds one that does not fit.
func (w *firstWait) take(first arrival) error {
	source := w.sources[first.source]
	if source.stored.Signal == "" {
		if _, misfit := w.decodeChild(source); misfit != nil && !w.run.mustUndo() {
			return w.run.suspend(*misfit)
		}
		return w.complete(func() error { return w.finishForward(flowstore.Outcome{Winner: source.stored}) })
	}
	if _, err := source.decode(first.signal.Value); err != nil {
		return w.holdForSignal(first.signal, w.ends, err)
	}
	return w.complete(func() error { return w.takeSignal(first.signal, source.stored) })
}

// decodeChild reads the result of a child that has ended, or returns the verdict for one that does not fit.
func (w *firstWait) decodeChild(source Source) (deliver func(*Run), _ *verdict) {
	outcome := *w.run.stored[source.stored.Child].Outcome
	if outcome.Failure != nil {
		return func(*Run) {}, nil
	}
	deliver, err := source.decode(outcome.Result)
	if err != nil {
		return nil, new(misfitOfChild(source.stored.Child, outcome, err))
	}
	return deliver, nil
}

// children returns the names of the steps that have started the children among the sources, each once.
func (w *firstWait) children() (names []string) {
	for _, source := range w.sources {
		if source.stored.Signal == "" {
			names = append(names, source.stored.Child)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// countChildren returns how many children the round has started.
func (f *Run) countChildren() (count int) {
	for _, step := range f.stored {
		if step.Child != nil {
			count++
		}
	}
	return count
}

// describe names the sources for operators.
func (w *firstWait) describe() string {
	var names []string
	for _, source := range w.sources[:min(len(w.sources), mostNamed)] {
		if source.stored.Signal != "" {
			names = append(names, fmt.Sprintf("signal %.80q", source.stored.Signal))
		} else {
			names = append(names, fmt.Sprintf("child %.80q", source.stored.Child))
		}
	}
	if more := len(w.sources) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("%d more", more))
	}
	if len(names) == 0 {
		return "the time limit"
	}
	return strings.Join(names, " or ")
}

// outcome returns the stored outcome to the handler.
func (w *firstWait) outcome() (Winner, error) {
	f := w.run
	for _, source := range w.sources {
		if source.stored.Signal != "" {
			f.foreseeSignals(source.stored.Signal, source.decode)
		}
	}
	stored := *w.Outcome
	hasWinner := stored.Winner != flowstore.Source{}
	place := slices.IndexFunc(w.sources, func(source Source) bool { return source.stored == stored.Winner })
	switch {
	case !hasWinner && stored.Failure != nil:
		f.match(w.Name)
		return nil, &finalError{*stored.Failure}
	case !hasWinner: // release 1d212f7b lets an operator give any result
		return nil, f.suspend(misfit(w.String(), stored, errors.New("has no winner, so it must be an error")))
	case place < 0:
		return nil, f.holdForCode("%s was won by %.80q in the history, and the code does not list that", w.step, stored.Winner.Signal+stored.Winner.Child)
	}

	source := w.sources[place]
	if stored.Winner.Child != "" {
		stored = *f.stored[stored.Winner.Child].Outcome
	}
	if stored.Failure != nil {
		f.match(w.Name)
		return source.winner, &finalError{*stored.Failure}
	}
	deliver, err := source.decode(stored.Result)
	if err != nil {
		return nil, f.suspend(misfit(w.String(), stored, err))
	}
	f.match(w.Name)
	deliver(f)
	return source.winner, nil
}
