package txn

import "github.com/countersign/countersign/store/internal/group"

// A Request is one write that can share a transaction with others.
type Request interface {
	group.Member

	// Writes reports whether the last decision writes anything.
	Writes() bool
	// LockName names what the request locks, such as an owner or a sequence. Requests with the same name wait for the same lock.
	LockName() string
	// Partition is equal in requests whose rows are in one partition: see [Partitioner].
	Partition() string
}

// An Outcome is how a request has ended. Requests embed it.
type Outcome struct {
	HasWrites bool
	Err       error
}

// Writes reports whether the decision writes anything.
func (o *Outcome) Writes() bool { return o.HasWrites }

// Verdict implements [group.Member].
func (o *Outcome) Verdict() error { return o.Err }

// Fail makes err the verdict.
func (o *Outcome) Fail(err error) { o.Err = err }
