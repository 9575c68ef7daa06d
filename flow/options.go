package flow

import (
	"errors"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
)

// An Option changes a step. It fits each kind of step.
type Option = func(*settings)

// A TxOption is an [Option] or an [UndoTx].
type TxOption[T, X any] func(*settings)

// A StepOption is an [Option] or an [UndoStep].
type StepOption[T any] func(*settings)

// A CallOption is an [Option] or an [Undo].
type CallOption[T any] func(*settings)

// A ChildOption is an [Option] or an [UndoChild].
type ChildOption[T any] func(*settings)

// The options without an argument.
var (
	// Irreversible is for a step that can't be taken back, such as shipping. Once it has succeeded, nothing in its round is undone: it is too
	// late to cancel the flow, and a final error of the handler holds it.
	Irreversible Option = func(s *settings) { s.isIrreversible = true }

	// Optional is for a step that the flow can do without: see [ErrAttemptsUsedUp]. A [Step] that has an undo or is irreversible can't be
	// optional.
	//
	// A result that is too large or can't be encoded still holds the flow, because the step has had its effect. Only an
	// optional [Tx] or an optional [Repeatable] step gets ErrAttemptsUsedUp instead.
	Optional Option = func(s *settings) { s.isOptional = true }

	// Repeatable is for a [Step] that only reads. It saves a commit, and lets an [Optional] step be given up if its
	// result can't be stored. In return, the step never counts as failing while it is throttled.
	Repeatable Option = func(s *settings) { s.isRepeatable = true }

	// Interruptible is for a long [Step] that has no undo and is not irreversible. If the flow is cancelled, the step's context ends with
	// the cause [ErrCancelled], and the flow is undone when the function has returned. That attempt does not count.
	Interruptible Option = func(s *settings) { s.isInterruptible = true }
)

// Attempts says how often a step or its undo is tried. The default is 10.
func Attempts(n int) Option { return func(s *settings) { s.attempts = n } }

// Backoff says how long to wait after attempt 1, 2 and so on. The default doubles from a second to ten minutes.
func Backoff(delay func(attempt int) time.Duration) Option {
	return func(s *settings) { s.backoff = delay }
}

// Timeout says when the context of an attempt ends. The default is [Options].Timeout, or else five minutes.
// A [Step] and its undo then get the Timeout of their worker instead, if that is longer.
func Timeout(d time.Duration) Option { return func(s *settings) { s.timeout = d } }

// LookUpLag is for a [Call] whose look-up can miss a recent call or undo. "Not found" is believed only so long after the call's timeout.
func LookUpLag(d time.Duration) Option { return func(s *settings) { s.lookUpLag = d } }

// OrderKey is for a child. Flows of one kind with the same key run one after another, each until it has ended.
func OrderKey(key string) Option { return func(s *settings) { s.orderKey = key } }

// LimitKey is for a child. The default is that of [Flow.WithLimitKey], or else the parent's key.
func LimitKey(key string) Option { return func(s *settings) { s.limitKey = key } }

// longestTimeout stands for no limit. Other durations can be added to it.
const longestTimeout = runner.LongestCall / 2

// settings are those of one step.
type settings struct {
	attempts  int
	backoff   func(attempt int) time.Duration
	timeout   time.Duration
	lookUpLag time.Duration
	orderKey  string
	limitKey  string // of a child; if it is empty, the store gives the child that of its parent

	isIrreversible, isOptional, isRepeatable, isInterruptible bool

	// undo makes the step u, which undoes one with this stored result.
	undo  func(u *step, result []byte) error
	undos int // how many were given

	database once.Database[stepTx] // of a Tx, for its undo
}

// apply changes the settings by an option, which can be nil. The types of options differ only for the compiler.
func (s *settings) apply(option Option) {
	if option != nil {
		option(s)
	}
}

// undoOption returns the option for an undo. isNil says that the user's function is.
func undoOption(isNil bool, undo func(u *step, result []byte) error) func(*settings) {
	return func(s *settings) {
		s.undos++
		if !isNil {
			s.undo = undo
		}
	}
}

// check returns an error if a step of a kind can't have the settings.
func (s settings) check(kind flowstore.Kind) error {
	hasUndo := s.undos > 0
	mayNotBeGivenUp := hasUndo || s.isIrreversible
	switch {
	case s.attempts < 1 || s.timeout <= 0:
		return errors.New("has attempts or a timeout that are not positive")
	case s.lookUpLag < 0 || (s.lookUpLag > 0 && kind != flowstore.KindCall):
		return errors.New("has a lag of its look-up, but that is negative or it is no Call")
	case s.undos > 1:
		return errors.New("has two undos")
	case hasUndo && s.undo == nil:
		return errors.New("has an undo that is nil")
	case hasUndo && s.isIrreversible:
		return errors.New("is irreversible, and has an undo")
	case s.isRepeatable && (kind != flowstore.KindStep || mayNotBeGivenUp):
		return errors.New("can't be repeatable: that is for a Step that only reads")
	case s.isInterruptible && (kind != flowstore.KindStep || mayNotBeGivenUp):
		return errors.New("can't be interruptible: that is for a Step that has no undo and is not irreversible")
	case s.isOptional && kind == flowstore.KindStep && mayNotBeGivenUp:
		return errors.New("can't be optional: it has an undo or is irreversible, and a failed attempt may have had its effect")
	case kind == flowstore.KindChild && s.isOptional:
		return errors.New("starts a child, which can't be optional: act on the child's error")
	case s.orderKey != "" && kind != flowstore.KindChild:
		return errors.New("has an order key, which only a child can have")
	case s.limitKey != "" && kind != flowstore.KindChild:
		return errors.New("has a limit key, which only a child can have: the other steps run under the key of their flow")
	}
	return nil
}

// limit returns the timeout of an attempt.
func (s settings) limit() time.Duration { return min(s.timeout, longestTimeout) }

// delayAfter returns how long to wait after an attempt has failed. The user's function can panic.
func (s settings) delayAfter(attempt int) (delay time.Duration) {
	delay = repeat.Delay(attempt, occurrence.FirstRetry, occurrence.LongestRetry)
	if s.backoff == nil {
		return delay
	}
	defer func() { _ = recover() }() // the default stands
	return max(s.backoff(attempt), time.Microsecond)
}
