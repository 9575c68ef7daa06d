package app

import (
	"cmp"
	"fmt"
	"log/slog"
	"math"
	"net/url"
	"reflect"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
)

// A Role says which parts of a service a process runs. It is a string, so that you can take it from a flag or from the environment.
type Role string

// The roles. The empty Role is Both.
const (
	Both   Role = "both"   // everything
	Web    Role = "web"    // only the HTTP servers
	Worker Role = "worker" // everything but your HTTP API: see [Service.Serve]
)

func (r Role) servesAPI() bool { return r != Worker }
func (r Role) doesWork() bool  { return r != Web }

// Forever is the value of [Options].Keep for a service that deletes nothing on purpose.
const Forever time.Duration = math.MaxInt64

// DefaultStopTimeout is the default of [Options].StopTimeout.
const DefaultStopTimeout = 10 * time.Second

// Options are the options of [New]. Most services set Publisher and Keep.
type Options struct {
	// Publisher publishes the outbox messages. If it is nil, no relay runs.
	Publisher relay.Publisher

	// Keep is how long answers, the inbox records of owners, finished jobs and flows, and published outbox messages are
	// kept. Choose a time that is longer than any sender goes on retrying. With 0, nothing is deleted, and Run warns of
	// that. [Forever] ends the warning.
	//
	// It holds for the whole store, also for the records of other services that use the same tables.
	Keep time.Duration

	// Retention has other times than Keep for some kinds of records. Its zero times take the value of Keep, except JobIDs: the ids
	// that you give to jobs are kept for ever unless you set that. Its Interval allows a later deletion, which costs the database less.
	Retention retention.Policy

	// Role says which parts this process runs. The default is all of them.
	Role Role

	// Scope is the queue of the worker. The zero value is [countersign.DefaultScope], where jobs are enqueued by
	// default. A scope with only an event store means the queues of all its tenants.
	Scope countersign.Scope

	Worker occurrence.WorkerOptions // its Logger and StopTimeout are those below, unless you set them
	Relay  relay.Options            // likewise

	// StopTimeout is how long each stage of a stop lets work in progress go on: see [Service.Run]. 0 is DefaultStopTimeout.
	StopTimeout time.Duration

	// Logger gets the log of the service, its worker, its relay, retention, and the consumers of ack.Once. If it is nil, only
	// warnings and errors are logged, to [slog.Default].
	Logger *slog.Logger
}

func (o Options) withDefaults() Options {
	o.Role = cmp.Or(o.Role, Both)
	o.Scope = cmp.Or(o.Scope, countersign.DefaultScope())
	o.StopTimeout = cmp.Or(o.StopTimeout, DefaultStopTimeout)
	o.Worker.StopTimeout = cmp.Or(o.Worker.StopTimeout, o.StopTimeout)
	o.Worker.Logger = cmp.Or(o.Worker.Logger, o.Logger)
	o.Relay.StopTimeout = cmp.Or(o.Relay.StopTimeout, o.StopTimeout)
	o.Relay.Logger = cmp.Or(o.Relay.Logger, o.Logger)
	return o
}

// check returns the first error in options that have their defaults.
func (o Options) check() error {
	if o.Role != Both && o.Role != Web && o.Role != Worker {
		return &countersign.MalformedError{
			Field:  "app.Options.Role",
			Reason: fmt.Sprintf("is %.40q: use %q, %q or %q", string(o.Role), Web, Worker, Both),
		}
	}
	err := cmp.Or(
		checkTimeout("StopTimeout", o.StopTimeout),
		checkTimeout("Worker.StopTimeout", o.Worker.StopTimeout),
		checkTimeout("Relay.StopTimeout", o.Relay.StopTimeout),
		valid.RetentionPeriod("app.Options.Keep", o.Keep),
		o.policy().Check(),
	)
	if err == nil && o.Role.doesWork() {
		err = checkPublisher(o.Publisher)
	}
	return err
}

func checkTimeout(name string, timeout time.Duration) error {
	if timeout >= time.Millisecond {
		return nil
	}
	return &countersign.MalformedError{
		Field:  "app.Options." + name,
		Reason: fmt.Sprintf("is %v: use a positive time with a unit, such as 10 * time.Second", timeout),
	}
}

// checkPublisher refuses a publisher that could publish nothing. A relay would park the whole outbox because of it.
func checkPublisher(p relay.Publisher) error {
	const field = "app.Options.Publisher"
	if value := reflect.ValueOf(p); (value.Kind() == reflect.Pointer || value.Kind() == reflect.Func) && value.IsNil() {
		return &countersign.MalformedError{Field: field, Reason: fmt.Sprintf("is a nil %T: set it to a publisher, or leave it out", p)}
	}
	if overHTTP, ok := p.(*relay.HTTPPublisher); ok {
		if address, err := url.Parse(overHTTP.URL); err != nil || address.Host == "" {
			return &countersign.MalformedError{Field: field, Reason: "has no valid URL: set HTTPPublisher.URL, as in https://example.com/events"}
		}
	}
	return nil
}

// policy returns what retention deletes.
func (o Options) policy() retention.Policy {
	period := func(own time.Duration) time.Duration {
		if chosen := cmp.Or(own, o.Keep); chosen != Forever {
			return chosen
		}
		return 0
	}
	jobIDs := o.Retention.JobIDs
	if jobIDs == Forever && period(o.Retention.Jobs) == 0 { // it only says that the ids of ticks stay, too
		jobIDs = 0
	}
	return retention.Policy{
		Answers:  period(o.Retention.Answers),
		Inbox:    period(o.Retention.Inbox),
		Jobs:     period(o.Retention.Jobs),
		Effects:  period(o.Retention.Effects),
		JobIDs:   jobIDs,
		Interval: o.Retention.Interval,
	}
}

// hasPolicy reports whether retention has anything to delete.
func (o Options) hasPolicy() bool {
	policy := o.policy()
	return policy != retention.Policy{Interval: policy.Interval}
}

// hasRetention reports whether the user has decided how long to keep the records that most services have, if only for ever.
func (o Options) hasRetention() bool {
	r := o.Retention
	return o.Keep != 0 || (r.Answers != 0 && r.Jobs != 0 && r.Effects != 0)
}
