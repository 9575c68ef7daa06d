package ops

import (
	"cmp"
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/store"
)

// An Action is what an operator can do with a record.
type Action = model.Action

// [model.Action] explains these values.
const (
	Retry       Action = model.Retry
	Skip        Action = model.Skip
	Cancel      Action = model.Cancel
	Found       Action = model.Found
	Absent      Action = model.Absent
	GiveUp      Action = model.GiveUp
	Pause       Action = model.Pause
	Resume      Action = model.Resume
	Close       Action = model.Close
	Erase       Action = model.Erase
	Run         Action = model.Run
	Undo        Action = model.Undo
	Abort       Action = model.Abort
	GiveOutcome Action = model.GiveOutcome
	Dismiss     Action = model.Dismiss
	Signal      Action = model.Signal
	Keep        Action = model.Keep
	Replay      Action = model.Replay
	Withdraw    Action = model.Withdraw
)

// An Item is a record as it is now. See [model.Item] for the fields.
type Item = model.Item

// UnknownSubjectError says that the store has no record with this name. It matches [countersign.ErrRefused].
type UnknownSubjectError struct{ Subject countersign.Subject }

func (e *UnknownSubjectError) Error() string {
	return fmt.Sprintf("ops: there is no %.1000s", string(e.Subject))
}

// Is reports whether target is the error's kind.
func (e *UnknownSubjectError) Is(target error) bool {
	return target == countersign.ErrRefused || target == record.ErrUnknown
}

// ChangedError says that a record has changed since the operator has looked at it. Nothing was done. Look at it again, and then decide. The
// error matches [countersign.ErrConflict].
type ChangedError struct{ Subject countersign.Subject }

func (e *ChangedError) Error() string {
	return fmt.Sprintf("ops: %.1000s is not as you have seen it: look at it again", string(e.Subject))
}

// Is reports whether target is the error's kind.
func (e *ChangedError) Is(target error) bool {
	return target == countersign.ErrConflict || target == record.ErrChanged
}

func check(ctx context.Context, db store.Backend) error {
	if db == nil {
		return &countersign.MalformedError{Field: "store", Reason: "is nil"}
	}
	return cmp.Or(port.CheckWrapper(db), store.CheckContext(ctx))
}

// storeOf lets the private packages return the public errors, which a wrapper of db can then wrap as it likes.
func storeOf(db store.Backend) record.Store {
	s := record.StoreOf(db)
	s.UnknownError = func(s countersign.Subject) error { return &UnknownSubjectError{Subject: s} }
	s.ChangedError = func(s countersign.Subject) error { return &ChangedError{Subject: s} }
	s.ReplayError = func(s countersign.Subject, why string) error { return &ReplayError{Subject: s, Why: why} }
	return s
}
