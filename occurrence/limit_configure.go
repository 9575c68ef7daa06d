package occurrence

import (
	"cmp"
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
)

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
