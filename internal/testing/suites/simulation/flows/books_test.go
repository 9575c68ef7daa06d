package flows

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
)

// flowBooks are what has really happened for one flow. The library can't reach them.
type flowBooks struct {
	key       string // see [world.keyOf]
	role      role
	job       occurrence.Occurrence // as it was listed last; zero before that
	startedIn int                   // the round of its parent

	rounds []*roundBooks // that have begun

	signals  []*signal      // in the order in which they were accepted
	closedIn map[string]int // the rounds that have ended with a signal closed, by its name

	status  progress              // as it was stored last; zero before that
	setters map[progress][]*claim // the runs that have set each status

	cancellation *cancellation // the first one that was accepted
	lastRound    int           // in which it was when its parent had begun to be undone, or 0
	isAborted    bool          // by an operator, without undoing
	writtenOffAt time.Time     // when an operator has given its step in the parent an outcome
	isAudited    bool          // after its end

	owesUndo              bool // its parent has declared an undo
	amendments            int  // that were started for it
	isAmendedByHand       bool
	wasAwaited            bool
	hasSucceededForParent bool
}

// roundBooks are what has happened in one round of a flow. Steps have their plain names here.
type roundBooks struct {
	flow   *flowBooks
	number int

	effects map[string]*effect // by id
	byStep  map[string]*effect // by the names of steps and undos
	keys    map[string]string  // that the bank has got, by the same names
	undone  []*effect          // in that order

	outcomes  map[string]string    // that handlers have seen, by step
	hasFailed map[string]bool      // the steps whose outcome is an error
	reachedAt map[string]time.Time // of the waits
	deadlines map[string]time.Time // with which they were first stored
	cutShort  map[string]bool      // the steps that an operator or a version has passed over
	isDecided map[string]bool      // the waits whose stored outcomes were audited
	closers   map[string]int       // the statements whose AwaitOnly has had an outcome, by the name of the signal

	stuckSince      map[string]time.Time // when a step was seen to need a retry, since the last retry of any flow
	retriedFailures map[string]int       // how many failed attempts of each step an operator's retries have forgiven

	firstRunAt  time.Time
	firstUndoAt time.Time // when the function of an undo has first begun
	endedAt     time.Time // by Continue
	result      note      // that it has passed to Continue

	mayContinue bool // a run that was not suspended has called Continue
	mayBeShort  bool // it has waited or taken a signal, or an operator has begun the next one early
	wasTooLate  bool // for a cancellation
	isSettled   bool // an operator has decided that it completes, after an irreversible step and a final error
}

func (rb *roundBooks) String() string {
	if rb.number == 1 {
		return rb.flow.key
	}
	return rb.flow.key + " in round " + strconv.Itoa(rb.number)
}

// current returns the last round that has begun.
func (b *flowBooks) current() *roundBooks { return b.rounds[len(b.rounds)-1] }

func (b *flowBooks) beginRound() {
	b.rounds = append(b.rounds, &roundBooks{
		flow: b, number: len(b.rounds) + 1,
		effects: map[string]*effect{}, byStep: map[string]*effect{}, keys: map[string]string{},
		outcomes: map[string]string{}, reachedAt: map[string]time.Time{}, deadlines: map[string]time.Time{}, cutShort: map[string]bool{},
		hasFailed: map[string]bool{}, isDecided: map[string]bool{}, closers: map[string]int{}, retriedFailures: map[string]int{},
		stuckSince: map[string]time.Time{},
	})
}

// A cancellation is a call of Cancel that has returned nil.
type cancellation struct {
	at    time.Time
	round *roundBooks
	begun map[string]bool // the steps of that round at that time
}

// An effect is what one pass of a statement is to do once, such as a charge.
type effect struct {
	id        string
	statement int
	round     *roundBooks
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
func (e *effect) token() string { return e.round.String() + " " + e.id }

// isLoose reports whether the flow may lose track of the effect. That is so for a Step with nothing to undo, if it is given up or removed.
func (e *effect) isLoose() bool { return e.isKeyed && !e.owesUndo && !e.isIrreversible }

func (w *world) booksOf(key string) *flowBooks {
	if w.books[key] == nil {
		w.books[key] = &flowBooks{key: key, closedIn: map[string]int{}, setters: map[progress][]*claim{}}
		w.books[key].beginRound()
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

func (rb *roundBooks) effect(s statement, pass int) *effect {
	id := s.idIn(pass)
	if rb.effects[id] == nil {
		rb.effects[id] = &effect{id: id, statement: s.id, round: rb, hasLookUp: s.hasLookUp}
	}
	return rb.effects[id]
}

// name returns the effect of a step, and notes that the step and its undo are about it.
func (rb *roundBooks) name(step string, s statement, pass int) *effect {
	e := rb.effect(s, pass)
	e.wasOptional = e.wasOptional || s.isOptional
	e.wasAwaitable = e.wasAwaitable || s.hasUndo || s.isIrreversible
	if rb.byStep[step] == nil {
		rb.byStep[step] = e
		rb.byStep[flowstore.UndoName(step)] = e
	}
	return e
}

// isDone reports whether a step or an undo has had its effect.
func (rb *roundBooks) isDone(step string) bool {
	if flowstore.IsUndo(step) {
		return rb.byStep[step].isUndone
	}
	return rb.byStep[step] != nil && rb.byStep[step].isBooked // a step that only reads has no effect
}

// book lets a step or an undo have its effect.
func (w *world) book(rb *roundBooks, step string) {
	e := rb.byStep[step]
	w.show("the books of %s get %q", rb, step)
	switch {
	case rb.isDone(step):
		w.fail("effect %s of %s happens twice: as %q, it had been booked as %q", e.id, rb, step, e.step)
	case !flowstore.IsUndo(step):
		e.isBooked = true
		e.step = step
	case !e.isBooked:
		w.fail("effect %s of %s is undone, and has not happened", e.id, rb)
	default:
		e.isUndone = true
		rb.undone = append(rb.undone, e)
	}
}
