package flows

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
)

// flowBooks are what has really happened for one flow. The library can't reach them.
type flowBooks struct {
	key  string // see [world.keyOf]
	role role
	job  occurrence.Occurrence // as it was listed last; zero before that

	effects map[string]*effect // by id
	byStep  map[string]*effect // by the stored names of steps and undos
	keys    map[string]string  // that the bank has got, by the same names
	undone  []*effect          // in that order

	outcomes  map[string]string    // that handlers have seen, by step
	reachedAt map[string]time.Time // of sleeps and Awaits
	cutShort  map[string]bool      // the steps that an operator or a version has passed over
	signals   map[string]int       // how many were accepted, by name
	taken     map[signal]string    // the step that a handler has seen take each of them

	retriedFailures map[string]int // how many failed attempts of each step an operator's retries have forgiven

	firstRunAt  time.Time
	firstUndoAt time.Time // when the function of an undo has first begun

	cancellation *cancellation // the first one that was accepted
	wasTooLate   bool          // for a cancellation
	isAborted    bool          // by an operator, without undoing
	isSettled    bool          // an operator has decided that it completes, after an irreversible step and a final error

	owesUndo              bool // its parent has declared an undo
	amendments            int  // that were started for it
	isAmendedByHand       bool
	wasAwaited            bool
	hasSucceededForParent bool
}

// A cancellation is a call of Cancel that has returned nil.
type cancellation struct {
	at    time.Time
	begun map[string]bool // the steps of the history at that time
}

// An effect is what one round of a statement is to do once, such as a charge.
type effect struct {
	id        string
	statement int
	flow      *flowBooks
	insteadOf *effect // the one for which it is the fallback, or nil
	hasLookUp bool

	// These say how any code that has asked for it has declared it.
	isKeyed, owesUndo, isIrreversible, wasOptional bool

	wasAwaitable bool // some code has come to it with an undo or as irreversible, so a cancellation may wait for its outcome

	step      string // that has booked it
	isBooked  bool
	isUndone  bool
	hasFailed bool // a handler was told that it has not happened
}

// token returns the bank's answer.
func (e *effect) token() string { return e.flow.key + " " + e.id }

// isLoose reports whether the flow may lose track of the effect. That is so for a Step with nothing to undo, if it is given up or removed.
func (e *effect) isLoose() bool { return e.isKeyed && !e.owesUndo && !e.isIrreversible }

func (w *world) booksOf(key string) *flowBooks {
	if w.books[key] == nil {
		w.books[key] = &flowBooks{
			key: key, effects: map[string]*effect{}, byStep: map[string]*effect{}, keys: map[string]string{},
			outcomes: map[string]string{}, reachedAt: map[string]time.Time{}, cutShort: map[string]bool{},
			signals: map[string]int{}, taken: map[signal]string{}, retriedFailures: map[string]int{},
		}
	}
	return w.books[key]
}

// keyOf returns what the books call a flow. An amendment that has failed is replaced after a retry, so those have numbers. flow.Check
// does not tell the id, but only the last of them can be unfinished.
func (w *world) keyOf(r role, input note, id string) string {
	if r != amendment {
		return input.Flow
	}
	child := w.booksOf(input.Flow)
	number := strings.Count(id, flowstore.UndoName(""))
	child.amendments = max(child.amendments, number)
	return child.keyOfAmendment(cmp.Or(number, child.amendments))
}

func (b *flowBooks) keyOfAmendment(number int) string { return b.key + "/undo" + strconv.Itoa(number) }

// parentKey returns the key of the flow that has started this one, or "".
func (b *flowBooks) parentKey() string {
	key, _, _ := strings.Cut(b.key, "/undo")
	return key[:max(strings.LastIndex(key, "/"), 0)]
}

// hasCancelledWithin reports whether a user has cancelled a flow or one below it.
func (w *world) hasCancelledWithin(key string) bool {
	for _, b := range w.books {
		if b.cancellation != nil && strings.HasPrefix(b.key, key) {
			return true
		}
	}
	return false
}

func (b *flowBooks) effect(s statement, round int) *effect {
	id := s.idIn(round)
	if b.effects[id] == nil {
		b.effects[id] = &effect{id: id, statement: s.id, flow: b, hasLookUp: s.hasLookUp}
	}
	return b.effects[id]
}

// name returns the effect of a step, and notes that the step and its undo are about it.
func (b *flowBooks) name(step string, s statement, round int) *effect {
	e := b.effect(s, round)
	e.wasOptional = e.wasOptional || s.isOptional
	e.wasAwaitable = e.wasAwaitable || s.hasUndo || s.isIrreversible
	if b.byStep[step] == nil {
		b.byStep[step] = e
		b.byStep[flowstore.UndoName(step)] = e
	}
	return e
}

// isDone reports whether a step or an undo has had its effect.
func (b *flowBooks) isDone(step string) bool {
	if flowstore.IsUndo(step) {
		return b.byStep[step].isUndone
	}
	return b.byStep[step] != nil && b.byStep[step].isBooked // a step that only reads has no effect
}

// book lets a step or an undo have its effect.
func (w *world) book(b *flowBooks, step string) {
	e := b.byStep[step]
	w.show("the books of %s get %q", b.key, step)
	switch {
	case b.isDone(step):
		w.fail("effect %s of %s happens twice: as %q, it had been booked as %q", e.id, b.key, step, e.step)
	case !flowstore.IsUndo(step):
		e.isBooked = true
		e.step = step
	case !e.isBooked:
		w.fail("effect %s of %s is undone, and has not happened", e.id, b.key)
	default:
		e.isUndone = true
		b.undone = append(b.undone, e)
	}
}
