// Package jobwait names the reasons for which a job waits. Lists, status, health, metrics and the views all use these names.
//
// A reason is no state: programs know only "waiting". A job stores what only its handler knows, such as a sleep. Readers derive the
// limits and the order key, because those change without a write to the job.
package jobwait

import "time"

// A Wait is why a job in the state "waiting" does not run. Each such job has exactly one.
type Wait string

// The reasons for which a job waits.
const (
	Due         Wait = "due"               // it could begin, and needs a worker or free concurrency
	Scheduled   Wait = "scheduled"         // its time has not come, or its handler has postponed it
	Retrying    Wait = "retrying"          // its last attempt has failed
	Sleeping    Wait = "sleeping"          // it sleeps between two steps
	Signal      Wait = "awaiting_signal"   // a flow waits for a signal
	Children    Wait = "awaiting_children" // a flow waits for its children
	InDoubt     Wait = "in_doubt"          // nobody knows whether one of its calls has happened
	Held        Wait = "held"              // the deployed code can't go on with what it has stored
	RateLimited Wait = "rate_limited"      // it could begin, but for the rate limit of its kind, or for a named limit
	Ordered     Wait = "behind_order_key"  // an earlier job with its order key is unfinished
)

// All returns the reasons in the order in which operators see them.
func All() []Wait {
	return []Wait{Due, Scheduled, Retrying, Sleeping, Signal, Children, InDoubt, Held, RateLimited, Ordered}
}

// Facts are what decides the reason of a waiting job.
type Facts struct {
	IsHeld    bool
	Stored    Wait // what its last run has left it waiting for, or empty
	HasFailed bool // its last attempt has failed
	IsLater   bool // its time has not come

	// These are about other rows. They count only if the facts above make the job due, so nobody needs to read them for other jobs.
	IsBehindOrderKey bool
	IsRateLimited    bool // by its kind, or by a named limit
}

// Wait returns the reason. The first case that applies decides, and the SQL views follow the same order.
func (f Facts) Wait() Wait {
	switch {
	case f.IsHeld:
		return Held
	case f.Stored.OutlastsDueTime():
		return f.Stored
	case f.IsLater && (f.Stored == Sleeping || f.Stored == Signal):
		return f.Stored
	case f.HasFailed: // also after the back-off, or a job that keeps failing would look healthy in between
		return Retrying
	case f.IsLater:
		return Scheduled
	case f.IsBehindOrderKey:
		return Ordered
	case f.IsRateLimited:
		return RateLimited
	}
	return Due
}

// OutlastsDueTime reports whether the due time of a job with this reason is only that of its next check. What it waits for has then
// not happened, so whoever ends such a wait must remove the stored reason, even from a job that is due.
func (w Wait) OutlastsDueTime() bool { return w == InDoubt || w == Children }

// YieldDelay is the delay of an uncounted release that only puts its job behind the due ones, and leaves it failing if
// it was. It stands for [Setback].Yields on the way to a server. A handler's snooze is at least a millisecond, so it
// never has this value.
const YieldDelay = time.Microsecond

// A Setback says why a job is released, if not because its handler has asked for that.
type Setback struct {
	// IsOutage says that the job's function could not begin, because a store was unavailable. The release counts as no postponement.
	IsOutage bool

	// Yields puts the job behind those that are due, in place of the release's delay. The job stays due, and stays
	// failing if it was.
	Yields bool

	Wait  Wait   // Retrying or InDoubt; empty if there is no setback
	Error string // required with Retrying, and optional with InDoubt
}
