package txn

import "github.com/countersign/countersign/store/internal/group"

type Request interface {
	group.Member
	Writes() bool
	LockName() string // names the owner or the sequence; requests with the same one wait for the same lock
}

// A Outcome is how a request has ended. Requests embed it.
type Outcome struct {
	HasWrites bool
	Err       error
}

// Writes reports whether the decision writes anything.
func (v *Outcome) Writes() bool { return v.HasWrites }

// Verdict implements [group.Member].
func (v *Outcome) Verdict() error { return v.Err }

// Fail makes err the verdict.
func (v *Outcome) Fail(err error) { v.Err = err }
