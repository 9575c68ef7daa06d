// Package jobwait names the reasons for which a job waits. Lists, status, health, metrics and the views all use these names.
//
// A reason is no state: programs know only "waiting". A job stores what only its handler knows, such as a sleep. Readers derive the
// limits and the order key, because those change without a write to the job.
package jobwait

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
