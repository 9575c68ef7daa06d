package flows

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// A kind says what a statement does.
type kind string

const (
	txKind       kind = "Tx"
	keyedKind    kind = "Step"
	callKind     kind = "Call"
	readKind     kind = "read" // a repeatable Step, with another result each time
	pollKind     kind = "poll" // a Step without an undo, which asks until a supplier is ready
	sleepKind    kind = "Sleep"
	awaitKind    kind = "Await"
	firstKind    kind = "First" // of signals alone
	childrenKind kind = "children"
	failKind     kind = "fail"  // the handler returns a final error
	plainKind    kind = "error" // the handler returns an error that is not final
	panicKind    kind = "panic"
)

var effectKinds = []kind{txKind, keyedKind, callKind}

// A reaction is what a handler does with an error. None asks whether the error is final, because users forget that too.
type reaction string

const (
	passOn   reaction = "return it"
	giveUp   reaction = "fail"
	ignore   reaction = "go on"
	fallBack reaction = "fall back"
)

// A statement is a part of a handler.
type statement struct {
	id    int // says which effect is meant, whatever the name and the kind become
	name  string
	kind  kind
	times int // the passes of a loop, or the number of children

	skippedIn uint // has a bit for each round in which the handler leaves it out

	hasUndo, isIrreversible, isOptional bool
	hasLookUp, mayLag                   bool // the look-up of a Call can miss what has just happened

	cancelsFlow  bool // a Tx cancels its own flow
	nestsInUndo  bool // its undo makes a step, which is a mistake
	isDeferred   bool // it is made when the handler ends, also by a panic
	isInRecovery bool // it is made during a panic, which the handler recovers

	hasOwnSignal bool // an Await waits for a signal that no other statement takes
	isClosing    bool // and it is an AwaitOnly
	namesRound   bool // the name of that signal has the round in it; otherwise closing it is a mistake

	signals []string // that a First lists; never changed in place. An Await without a signal of its own waits for the first.

	length     time.Duration // of a sleep, or the timeout of an Await or a First
	isDeadline bool          // the handler adds that to the time, for SleepUntil or Until
	isDetached bool          // nobody waits for the children
	isRaced    bool          // a First waits for them

	setsStatus       bool // after each pass
	setsStatusInside bool // in its function

	onError  reaction
	fallback *statement // is never changed, so versions can share it

	isGuarded  bool // by flow.Since
	isRemoved  bool // with flow.Removed
	isReshaped bool // the field of its result has another name
}

func (s statement) hasEffect() bool { return slices.Contains(effectKinds, s.kind) }

func (s statement) isSkippedIn(round int) bool { return s.skippedIn&(1<<round) != 0 }

// isAll reports whether an All starts the statement's children and waits for them.
func (s statement) isAll() bool {
	return s.kind == childrenKind && !s.isDetached && !s.isRaced && s.id%2 == 0
}

func (s statement) isFirst() bool { return s.kind == firstKind || s.isRaced }

func (s statement) String() string {
	words := []string{fmt.Sprintf("%d × %s %q", s.times, s.kind, s.name)}
	for word, applies := range map[string]bool{
		"undo": s.hasUndo, "irreversible": s.isIrreversible, "optional": s.isOptional, s.length.String(): s.length != 0,
		"look-up": s.kind == callKind && s.hasLookUp, "lag": s.kind == callKind && s.mayLag,
		"detached": s.isDetached, "since": s.isGuarded, "removed": s.isRemoved, "reshaped": s.isReshaped,
		"cancels": s.kind == txKind && s.cancelsFlow, "nests": s.hasUndo && s.nestsInUndo, "deferred": s.isDeferred, "in recovery": s.isInRecovery,
		"own signal": s.hasOwnSignal, "closing": s.isClosing, "named by round": s.namesRound, fmt.Sprint(s.signals): len(s.signals) > 0,
		"deadline": s.isDeadline, "raced": s.isRaced, "status": s.setsStatus, "status inside": s.setsStatusInside,
		fmt.Sprintf("skips %b", s.skippedIn): s.skippedIn != 0,
	} {
		if applies {
			words = append(words, word)
		}
	}
	slices.Sort(words[1:])
	words = append(words, "else "+string(s.onError))
	if s.fallback != nil {
		words = append(words, "("+s.fallback.String()+")")
	}
	return strings.Join(words, ", ")
}

// A role is a kind of flow. An order starts parts, a part starts pieces, and an amendment is the undo of either.
type role int

const (
	order role = iota
	part
	piece
	amendment
	roles
)

// A version is the code of all roles.
type version struct {
	build
	handlers [roles][]statement
}

// A build names a version.
type build struct {
	number int

	// isFixed says that the mistakes which hold a flow were repaired: it has no plain errors, panics or nested steps, reads results of both shapes,
	// and completes the flows that operators have settled.
	isFixed bool
}

// An author makes up code.
type author struct {
	*rand.Rand
	deepest role // the last role that has flows, apart from amendments
	ids     int

	// isLong says that the code has rounds, First, SleepUntil and a status. The other histories need fewer turns for the other rules.
	isLong bool
	rounds [roles]int // after which a flow completes

	irreversible map[int]bool // the statements that are so in some version
	ownSignals   []string     // of the first passes of all Awaits that have one
	notClosing   map[int]bool // the Awaits that leave their own signals open in some version
}

func pick[T any](r *rand.Rand, among ...T) T { return among[r.IntN(len(among))] }

func (a *author) oneIn(n int) bool { return a.IntN(n) == 0 }

// mostRounds is enough for a round to be deleted, and for a signal to be overlooked and then taken.
const mostRounds = 5

func (a *author) drawRounds() {
	a.rounds = [roles]int{1, 1, 1, 1}
	switch {
	case !a.isLong:
	case a.deepest == order:
		a.rounds[order] = 1 + a.IntN(mostRounds)
	default:
		a.rounds[order] = 1 + a.IntN(3)
		a.rounds[a.deepest] = 1 + a.IntN(3)
	}
}

func (a *author) firstVersion() version {
	var v version
	for r := order; r <= a.deepest; r++ {
		length := 1 + a.IntN(2)
		if a.deepest == order {
			length = 2 + a.IntN(3)
		}
		if a.isLong {
			length = 1 + a.IntN(length)
		}
		for range length {
			v.handlers[r] = append(v.handlers[r], a.statement())
		}
		if r < a.deepest {
			v.handlers[r] = slices.Insert(v.handlers[r], a.IntN(length+1), a.children())
		}
		if a.oneIn(5) {
			v.handlers[r] = append(v.handlers[r], a.inOneRound(r, failKind))
		}
		if a.oneIn(15) {
			v.handlers[r] = slices.Insert(v.handlers[r], 1+a.IntN(length), a.inOneRound(r, panicKind))
		}
	}
	if a.deepest > order {
		v.handlers[amendment] = []statement{a.plain(pick(a.Rand, effectKinds...))}
	}
	return v
}

func (a *author) plain(k kind) statement {
	a.ids++
	return statement{id: a.ids, name: fmt.Sprint("s", a.ids), kind: k, times: 1, onError: passOn, hasLookUp: !a.oneIn(4), mayLag: a.oneIn(6)}
}

func (a *author) inOneRound(of role, k kind) statement {
	s := a.plain(k)
	s.skippedIn = (1<<(mostRounds+1) - 1) &^ (2 << a.IntN(a.rounds[of]))
	return s
}

// lengthen gives a statement what only long flows have.
func (a *author) lengthen(s *statement) {
	if a.oneIn(2) {
		s.skippedIn = a.UintN(1<<mostRounds) << 1
	}
	s.setsStatus = a.oneIn(2)
	s.setsStatusInside = s.hasEffect() && a.oneIn(3)
	switch {
	case s.isFirst():
		a.drawSignals(s)
		s.length = pick(a.Rand, 0, 0, -time.Second, time.Minute, time.Hour, 30*24*time.Hour)
		s.isDeadline = a.oneIn(2)
	case s.kind == sleepKind:
		s.isDeadline = a.oneIn(2)
	case s.hasOwnSignal:
		s.namesRound = a.oneIn(2)
		a.ownSignals = append(a.ownSignals, s.signalIn(2, 0))
	case s.kind == awaitKind:
		s.signals = []string{pick(a.Rand, webhook, planChange)}
	}
}

func (a *author) drawSignals(s *statement) {
	s.signals = pick(a.Rand, []string{webhook}, []string{planChange}, []string{webhook, planChange}, []string{planChange, webhook})
	if s.isRaced && a.oneIn(4) {
		s.signals = nil
	}
}

func (a *author) statement() statement {
	s := a.plain(pick(a.Rand, txKind, txKind, keyedKind, keyedKind, keyedKind, callKind, callKind, readKind, pollKind, sleepKind, awaitKind, awaitKind))
	if a.isLong && a.oneIn(4) {
		s.kind = firstKind
	}
	if a.oneIn(7) {
		s.times = 2
	}
	switch {
	case s.hasEffect():
		a.declare(&s)
		s.cancelsFlow = a.oneIn(10)
		s.nestsInUndo = a.oneIn(10)
		s.isDeferred = a.oneIn(8)
		s.isInRecovery = a.oneIn(12)
	case s.kind == readKind:
		s.isOptional = a.oneIn(2)
	case s.kind == sleepKind:
		s.length = pick(a.Rand, 0, time.Minute, 30*24*time.Hour)
	case s.kind == awaitKind:
		s.length = pick(a.Rand, 0, time.Minute, time.Hour)
		s.signals = []string{webhook}
		if a.oneIn(2) {
			s.hasOwnSignal = true
			s.signals = nil
			a.ownSignals = append(a.ownSignals, s.signalIn(1, 0))
			a.setClosing(&s, !a.oneIn(4))
		}
	}
	if a.isLong {
		a.lengthen(&s)
	}
	a.react(&s)
	return s
}

func (a *author) setClosing(s *statement, isClosing bool) {
	s.isClosing = isClosing
	if !isClosing {
		a.notClosing[s.id] = true
	}
}

// declare chooses the options of a step with an effect.
func (a *author) declare(s *statement) {
	s.hasUndo = a.IntN(5) < 3
	s.isIrreversible = !s.hasUndo && a.oneIn(3)
	s.isOptional = a.oneIn(2) && s.mayBeOptional()
	if s.isIrreversible {
		a.irreversible[s.id] = true
	}
}

func addUndo(s *statement) {
	s.hasUndo = true
	s.isIrreversible = false
	s.isOptional = false
}

func makeOptional(s *statement) {
	s.hasUndo = false
	s.isIrreversible = false
	s.isOptional = true
}

func (s statement) mayBeOptional() bool {
	return s.kind != keyedKind || (!s.hasUndo && !s.isIrreversible)
}

func (a *author) react(s *statement) {
	s.onError = pick(a.Rand, passOn, giveUp, ignore, fallBack)
	if s.onError == fallBack {
		fallback := a.plain(pick(a.Rand, effectKinds...))
		a.declare(&fallback)
		s.fallback = &fallback
	}
}

func (a *author) children() statement {
	s := a.plain(childrenKind)
	s.times = pick(a.Rand, 1, 1, 2)
	s.hasUndo = a.oneIn(2)
	s.isDetached = a.oneIn(4)
	s.onError = pick(a.Rand, passOn, giveUp, ignore)
	if a.isLong {
		s.isRaced = !s.isDetached && !a.oneIn(3)
		a.lengthen(&s)
	}
	return s
}

// A change is the difference between a version and the next one.
type change string

const (
	addGuarded     change = "adds a step with Since"
	add            change = "adds a step"
	addMistake     change = "adds a failure or a mistake"
	rename         change = "renames a step"
	removeDeclared change = "removes a step with Removed"
	remove         change = "removes a step"
	reorder        change = "swaps two steps"
	changeKind     change = "changes the kind of a step"
	changeOptions  change = "changes the options of a step"
	changeReaction change = "changes what follows an error"
	reshape        change = "renames the field of a result"
)

var changes = []change{
	addGuarded, add, addMistake, rename, rename, removeDeclared, removeDeclared, remove, reorder, reorder, changeKind,
	changeOptions, changeOptions, changeOptions, changeReaction, reshape,
}

// revise returns a version with one change. Half of them are to the statement with the id latest, because that step may be open.
func (a *author) revise(v version, latest int) (version, change) {
	for {
		r := role(a.IntN(int(a.deepest) + 1))
		at := slices.IndexFunc(v.handlers[r], func(s statement) bool { return s.id == latest })
		if at < 0 || a.oneIn(2) {
			at = a.IntN(len(v.handlers[r]))
		}
		c := pick(a.Rand, changes...)
		if v.handlers[r][at].isFirst() && a.oneIn(2) { // it may lose its stored winner
			c = changeOptions
		}
		if handler, fits := a.apply(c, slices.Clone(v.handlers[r]), at); fits {
			v.handlers[r] = handler
			return v, c
		}
	}
}

// apply makes a change at a statement, if it fits there.
func (a *author) apply(c change, handler []statement, at int) (_ []statement, fits bool) {
	s := &handler[at]
	switch c {
	case addGuarded, add:
		added := a.statement()
		added.isGuarded = c == addGuarded
		return slices.Insert(handler, a.IntN(len(handler)+1), added), true
	case addMistake:
		return slices.Insert(handler, at+1, a.plain(pick(a.Rand, failKind, failKind, plainKind, panicKind))), true
	case rename:
		s.name += "'"
	case removeDeclared:
		s.isRemoved = true
	case remove:
		return slices.Delete(handler, at, at+1), len(handler) > 1
	case reorder:
		other := a.IntN(at + 1)
		handler[at], handler[other] = handler[other], handler[at]
		return handler, other != at
	case changeKind:
		fits = s.hasEffect()
		s.kind = pick(a.Rand, effectKinds...)
		s.isOptional = s.isOptional && s.mayBeOptional()
		return handler, fits
	case changeOptions:
		if s.hasEffect() {
			a.declare(s)
			break
		}
		if s.hasOwnSignal {
			a.setClosing(s, !s.isClosing)
			break
		}
		if s.isFirst() {
			a.drawSignals(s)
			break
		}
		s.hasUndo = !s.hasUndo
		return handler, s.kind == childrenKind
	case changeReaction:
		s.onError = pick(a.Rand, passOn, ignore)
	case reshape:
		s.isReshaped = !s.isReshaped
		return handler, s.hasEffect()
	}
	return handler, true
}
