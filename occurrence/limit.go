package occurrence

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
)

// Bounds of named limits.
const (
	MaxThrottle = time.Hour // a longer delay of [Limit.Throttled] is shortened to this

	maxLimitConcurrency = 10_000 // a claim stores each place
	maxLimitsOfKind     = 16
)

// A Limit protects something that jobs share, such as a provider or the endpoint of a customer. It counts the jobs and flows of all
// kinds that list it, in all queues of an event store and over all workers. Make one with [NewLimit]. It is safe for concurrent use,
// and with any number of stores.
//
// A job begins only if all its limits have room. Until then it takes no worker, uses no attempt, and holds up no other job, except
// through its order key.
type Limit struct{ definition LimitDefinition }

// LimitOptions are the settings of a [Limit]. It needs a Concurrency, a RateLimit or both.
type LimitOptions struct {
	// Concurrency is how many jobs can run at the same time, at most 10,000. 0 is any number.
	Concurrency int       `json:",omitzero"`
	RateLimit   RateLimit `json:",omitzero"`

	// PerKey counts the jobs of each key apart: see [RecordOptions].LimitKey. The key of a job without one is the name of its
	// queue's namespace. A kind can have one such limit.
	PerKey bool `json:",omitzero"`
}

// A LimitDefinition is a [Limit] as a claim brings it: see [ClaimOccurrences].
type LimitDefinition struct {
	Name string
	LimitOptions
}

// NewLimit returns a limit. Its name is stored, and identifies it within an event store. NewLimit stores nothing, so you can call it
// for a variable of your package. If anything is malformed, [Job.Record] and [Worker.Run] return the error.
func NewLimit(name string, o LimitOptions) *Limit {
	return &Limit{LimitDefinition{Name: name, LimitOptions: o}}
}

// Name returns the name that was given to [NewLimit].
func (l *Limit) Name() string {
	if l == nil {
		return ""
	}
	return l.definition.Name
}

// GobEncode lets package gob encode the options of jobs and flows, which list limits.
func (l *Limit) GobEncode() ([]byte, error) { return json.Marshal(l.definition) }

// GobDecode reads what [Limit.GobEncode] has written. Don't call it on a limit that is in use.
func (l *Limit) GobDecode(data []byte) error {
	l.definition = LimitDefinition{}
	return json.Unmarshal(data, &l.definition)
}

// Throttled returns an error with which a handler reports that the other side has asked it to slow down, as with the status 429. No job
// of the limit begins during the delay. In a limit per key, that holds only for the key of this job. The job itself is postponed as by
// [NotYet]. A worker logs reason as a warning, at most once a minute for each limit.
//
// The delay is at least [FirstRetry] and at most [MaxThrottle]. It never shortens a pause that has begun earlier.
//
// You can wrap the error, and return it from a flow's step. From the function of a flow.Call, it says that the request was turned away
// and had no effect, unless reason is a timeout. If the job's kind does not list the limit, only the job waits: the worker logs an
// error, and stores it as the job's LastError.
//
// If a limit without keys throttles a flow.Step twice in a row, ten minutes after its first attempt, the flow counts as
// failing, with reason in its LastError. The step still uses no attempt. Other kinds of steps and repeatable steps
// never count as failing for a throttle, and a job does only after [MaxPostponements].
func (l *Limit) Throttled(delay time.Duration, reason error) error {
	throttle := &jobstep.Throttle{Limit: l.Name(), Delay: min(max(delay, FirstRetry), MaxThrottle), Reason: reason}
	throttle.IsPerKey = l != nil && l.definition.PerKey
	return NotYet(throttle.Delay, throttle.AsRefusal())
}

func (d LimitDefinition) check() error {
	if err := countersign.CheckIdentity("limit's name", d.Name); err != nil {
		return err
	}
	switch {
	case d.Concurrency < 0 || d.Concurrency > maxLimitConcurrency:
		return &countersign.MalformedError{Field: fmt.Sprintf("limit %q", d.Name), Reason: "has a concurrency that is not between 0 and 10000"}
	case d.Concurrency == 0 && d.RateLimit == RateLimit{}:
		return &countersign.MalformedError{Field: fmt.Sprintf("limit %q", d.Name), Reason: "has neither a concurrency nor a rate limit"}
	}
	if err := checkLimits(0, 0, d.RateLimit); err != nil {
		return fmt.Errorf("limit %q: %w", d.Name, err)
	}
	return nil
}

// definitionsOf returns the limits of a kind. The result is not nil.
func definitionsOf(limits []*Limit) ([]LimitDefinition, error) {
	definitions := make([]LimitDefinition, len(limits))
	for i, l := range limits {
		if l == nil {
			return nil, &countersign.MalformedError{Field: "limit", Reason: "is nil: make it before the kind that lists it"}
		}
		definitions[i] = l.definition
	}
	return definitions, checkLimitsOfKind(definitions)
}

func checkLimitsOfKind(limits []LimitDefinition) error {
	if len(limits) > maxLimitsOfKind {
		return &countersign.LimitError{Field: "limits of a kind", Unit: "items", Limit: maxLimitsOfKind, Actual: int64(len(limits))}
	}
	for i, d := range limits {
		if err := d.check(); err != nil {
			return err
		}
		for _, earlier := range limits[:i] {
			if earlier.Name == d.Name {
				return &countersign.MalformedError{Field: fmt.Sprintf("limit %q", d.Name), Reason: "is listed twice"}
			}
			if earlier.PerKey && d.PerKey {
				return &countersign.MalformedError{Field: fmt.Sprintf("limit %q", d.Name), Reason: fmt.Sprintf("is per key like %q, and a job has only one key", earlier.Name)}
			}
		}
	}
	return nil
}

// checkLimitsOfClaim checks the limits of each trigger, and that a name has the same options in all.
func checkLimitsOfClaim(byTrigger map[string][]LimitDefinition) error {
	byName := map[string]LimitDefinition{}
	for name, limits := range byTrigger {
		if err := countersign.CheckIdentity("trigger", name); err != nil {
			return err
		}
		if err := checkLimitsOfKind(limits); err != nil {
			return err
		}
		for _, d := range limits {
			if other, ok := byName[d.Name]; ok && other != d {
				return &countersign.MalformedError{Field: fmt.Sprintf("limit %q", d.Name), Reason: "is defined twice, with different options: let the kinds share one variable"}
			}
			byName[d.Name] = d
		}
	}
	return nil
}

// limits returns the limits of the worker's typed jobs. A kind without any is there too, so that the store drops those that it has had.
func (w *Worker) limits() map[string][]LimitDefinition {
	if len(w.options) == 0 {
		return nil
	}
	all := map[string][]LimitDefinition{}
	for name, o := range w.options {
		all[name], _ = definitionsOf(o.Limits) // Handle has checked them
	}
	return all
}
