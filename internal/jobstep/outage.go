package jobstep

import "github.com/countersign/countersign/internal/runner"

// FailBeforeFunction is [Attempt.Fail] for a step whose function has not begun. If err is that of an outage, no attempt counts.
func (a *Attempt) FailBeforeFunction(err error) error {
	if !a.isOfOutage(err) {
		return a.Fail(err)
	}
	a.setHalt(Halt{Err: err, Reason: Unavailable})
	return err
}

// NoteObstacle gets the error that has kept the job's own function from beginning, or nil. It also gets that of a
// commit that has found no space: see [runner.ErrDiskFull]. It halts nothing, because a middleware can call the handler
// again.
func (a *Attempt) NoteObstacle(err error) { a.isOutage.Store(a.isOfOutage(err)) }

// isOfOutage is also true if the store has been silent until the lease could not be renewed any more.
func (a *Attempt) isOfOutage(err error) bool {
	hasLeaseEnded := a.held != nil && a.held.Err() != nil
	return runner.IsOutage(err) || (err != nil && hasLeaseEnded)
}

// IsOutage reports whether the attempt has ended because the store was unavailable before a function could begin, or
// had no space for its commit.
func (a *Attempt) IsOutage() bool { return a.isOutage.Load() || a.Halted().Reason == Unavailable }
