package occurrence

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port"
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
func checkLimitsOfClaim(byKind map[string][]LimitDefinition) error {
	byName := map[string]LimitDefinition{}
	for name, limits := range byKind {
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

// A LimitConfigurer gives single keys of a limit other values. Every backend of this module implements it. The rules for concurrency
// and errors are those of [Queue].
type LimitConfigurer interface {
	// ConfigureLimitKey replaces the values of a key: see [Limit.Configure]. The limit need not be stored yet, because a program can
	// call this before its workers begin. The values have an effect while a limit of this name is per key.
	ConfigureLimitKey(ctx context.Context, req ConfigureLimitKey) error
}

// ConfigureLimitKey is the request of [Limit.Configure] and of [LimitConfigurer.ConfigureLimitKey].
type ConfigureLimitKey struct {
	EventStore string // the default is that of [countersign.DefaultScope]
	Limit      string // its name; [Limit.Configure] sets it
	Key        string // a LimitKey, or the name of a namespace for its jobs that have none

	// A zero value is that of the limit, so a request with neither takes back what the key has had.
	Concurrency int
	RateLimit   RateLimit
}

// Check returns the first error in the request.
func (r ConfigureLimitKey) Check() error {
	if err := countersign.CheckIdentity("event store", cmp.Or(r.EventStore, "-")); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("limit's name", r.Limit); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("limit key", r.Key); err != nil {
		return err
	}
	if r.Concurrency == 0 && r.RateLimit == (RateLimit{}) {
		return nil
	}
	return LimitDefinition{Name: r.Limit, LimitOptions: LimitOptions{Concurrency: r.Concurrency, RateLimit: r.RateLimit}}.check()
}

// Configure gives one key of a limit per key other values, as for a customer with a paid plan. They replace those of an earlier call,
// and hold for all workers until the next one, whatever the [LimitOptions] of later deployments are. A request that has only a Key takes
// them back. Jobs that are running go on, and an operator's override of the key comes first.
//
// db is a backend, or a transaction of one, in which the change takes effect with the commit. Keep that transaction short, because no
// job of the limit begins until it has ended. A wrapper of the store must have the method of [LimitConfigurer].
//
// If the limit is not per key, the error is a [*countersign.MalformedError]. So it is if the request has no EventStore, and workers have
// stored the limit only in another than the default one. You can call Configure again after any error.
func (l *Limit) Configure(ctx context.Context, db Queue, req ConfigureLimitKey) error {
	switch {
	case l == nil:
		return &countersign.MalformedError{Field: "limit", Reason: "is nil"}
	case db == nil:
		return errNoQueue
	case ctx == nil:
		return &countersign.MalformedError{Field: "context", Reason: "is nil"}
	}
	if err := l.definition.check(); err != nil {
		return err
	}
	if !l.definition.PerKey {
		return &countersign.MalformedError{Field: fmt.Sprintf("limit %q", l.Name()), Reason: "has no keys to configure: it lacks the option PerKey"}
	}
	req.Limit = cmp.Or(req.Limit, l.Name())
	if req.Limit != l.Name() {
		return &countersign.MalformedError{Field: "request", Reason: fmt.Sprintf("names the limit %.80q instead of %q", req.Limit, l.Name())}
	}
	configurer, ok := db.(LimitConfigurer)
	if !ok {
		return &port.HiddenError{Remedy: port.Remedy(db)}
	}
	return repeatWhileUnknown(ctx, func() error { return configurer.ConfigureLimitKey(ctx, req) })
}

// throttle pauses a limit, and lets the job wait. If the job can't pause that limit, it waits all the same, because the other side has
// asked for that. The mistake then becomes its last error.
func (t *task) throttle(ctx context.Context, throttle *jobstep.Throttle) error {
	req := ReleaseOccurrence{Scope: t.Scope, Lease: t.Lease, Delay: throttle.Delay}
	pausesLimit, mistake := t.checkThrottle(throttle)
	if pausesLimit {
		req.Throttles = throttle.Limit
	}
	if mistake != nil {
		req.Setback = jobwait.Setback{Wait: jobwait.Retrying, Error: mistake.Error()}
	}
	return t.release(ctx, req, cmp.Or(mistake, error(throttle)))
}

// flagMissingLimitKey records and logs that the job lacks the limit key that its kind would give it. The job shares its
// queue's key with the jobs of other customers, so it must not pause that key.
func (t *task) flagMissingLimitKey(kind string) {
	t.lacksLimitKey.Store(true)
	if _, isLogged := t.missingKeys.LoadOrStore(kind, true); !isLogged {
		t.log().Warn("worker: a job lacks the key of its kind's WithLimitKey, so it shares its limit with other customers: " +
			"record it with the kind's own Record or Start, or give its row in new_jobs a limit_key")
	}
}

// throttleWarningInterval is the minimum time between two warnings about one limit.
const throttleWarningInterval = time.Minute

// throttleWarnings keeps a provider that refuses every request from flooding a worker's log.
type throttleWarnings struct {
	mu       sync.Mutex
	loggedAt map[string]time.Time // by the limit's name
}

// allow reports whether a warning about the limit is due. If so, the caller must log it.
func (w *throttleWarnings) allow(limit string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.loggedAt[limit]) < throttleWarningInterval {
		return false
	}
	w.loggedAt[limit] = time.Now()
	return true
}

// checkThrottle logs the reason of a throttle, and reports whether the job pauses the limit. If a mistake prevents
// that, it logs and returns the mistake.
func (t *task) checkThrottle(throttle *jobstep.Throttle) (pausesLimit bool, mistake error) {
	if t.throttleWarnings.allow(throttle.Limit) {
		t.log().Warn("worker: a limit is throttled", "error", errtext.WithoutURLSecrets(throttle), "delay", throttle.Delay)
	}
	kind := t.Trigger
	if compensated, ok := strings.CutSuffix(kind, GiveUpTrigger("")); ok && t.claim.Definitions[compensated].GivesUp {
		kind = compensated
	}
	options, isTyped := t.options[kind]
	listed := slices.IndexFunc(options.Limits, func(l *Limit) bool { return l.Name() == throttle.Limit })
	switch {
	case listed >= 0:
		wouldPauseOthers := options.Limits[listed].definition.PerKey && t.lacksLimitKey.Load()
		return !wouldPauseOthers, nil
	case throttle.Limit == "":
		mistake = errors.New("no limit is paused, because Throttled was called on a nil *Limit: make it with NewLimit")
	case !isTyped:
		t.log().Warn("worker: a job without a definition was throttled, which pauses the limit only if another worker defines it", "error", errtext.WithoutURLSecrets(throttle))
		return true, nil
	default:
		mistake = fmt.Errorf("the limit %.80q is not paused, because %.80q does not list it: add it to the Limits in the options", throttle.Limit, kind)
	}
	t.log().Error("worker: a throttled job can't pause its limit", "error", mistake)
	return false, mistake
}
