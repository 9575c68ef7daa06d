package server

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
)

const (
	recheckInterval = time.Minute      // how often the caller of a stream is authenticated again
	recheckTimeout  = 30 * time.Second // of the context that Authenticate gets then
	maxUnanswered   = 5                // after so many of these in a row without a verdict, the stream ends
)

var errNoVerdict = &store.UnavailableError{Reason: "the server can't check credentials now"}

// identify returns who has sent a request. The error is a [*wire.UnauthenticatedError] or errNoVerdict. It never has the text of the
// user's error, which can tell about other callers or about the server.
func (s *Server) identify(r *http.Request) (*Caller, error) {
	var caller Caller
	err := catch(func() (err error) {
		caller, err = s.authenticate(r)
		return err
	})
	ctx := r.Context()
	_, isPanic := errors.AsType[*panicError](err)
	switch {
	case isPanic:
		s.log.ErrorContext(ctx, "remote: Options.Authenticate has panicked, so the request is refused", "error", err.Error())
		return nil, &wire.UnauthenticatedError{}
	case errors.Is(err, context.Canceled):
		return nil, errNoVerdict
	case errors.Is(err, countersign.ErrRetryable), errors.Is(err, context.DeadlineExceeded):
		s.log.WarnContext(ctx, "remote: credentials could not be checked", "error", err.Error())
		return nil, errNoVerdict
	case err != nil:
		return nil, &wire.UnauthenticatedError{}
	}
	if err := countersign.CheckIdentity("Caller.Name", caller.Name); err != nil {
		s.log.WarnContext(ctx, "remote: Options.Authenticate has returned no error and no valid name, so the request is refused", "error", err.Error())
		return nil, &wire.UnauthenticatedError{}
	}
	return &caller, nil
}

// recheck authenticates the caller of a stream again and again. It returns why the stream must end, or nil once the context of r has
// ended. A short failure of the token service ends no stream, because the workers could not attend again, and would lose their jobs.
func (c *call) recheck(r *http.Request, scope countersign.Scope) error {
	unanswered := 0
	for sleep(r.Context(), recheckInterval) {
		ctx, cancel := context.WithTimeout(r.Context(), recheckTimeout)
		caller, err := c.identify(r.WithContext(ctx))
		cancel()
		if errors.Is(err, errNoVerdict) {
			unanswered++
			if unanswered < maxUnanswered {
				continue
			}
		}
		if err != nil {
			return err
		}
		if err := caller.permit(scope, c.rights...); err != nil {
			return err
		}
		unanswered = 0
		c.latestCaller.Store(caller)
	}
	return nil
}

// A Right is a remote.Right.
type Right string

// The rights of store.proto.
const (
	Record   = "record"
	Work     = "work"
	Define   = "define"
	Append   = "append"
	Read     = "read"
	Register = "register"
	Operate  = "operate"

	SignalFlows = "signal-flows"
	CancelFlows = "cancel-flows"
	ReadFlows   = "read-flows"
)

var allRights = []Right{Record, Work, Define, Append, Read, Register, Operate, SignalFlows, CancelFlows, ReadFlows}

// A Caller is a remote.Caller.
//
// Its checks look only at the request, and come before the store is asked. So a denial is the same whether the thing exists or not.
type Caller struct {
	Name   string
	Scopes []countersign.Scope
	Rights []Right
}

func (c *Caller) has(right Right) bool { return slices.Contains(c.Rights, right) }

// covers reports whether inner is outer, or a queue of the event store that outer names as a whole.
func covers(outer, inner countersign.Scope) bool {
	return outer == inner || outer == wholeOf(inner.EventStore)
}

// wholeOf returns the scope of all queues and namespaces of an event store.
func wholeOf(eventStore string) countersign.Scope { return countersign.Scope{EventStore: eventStore} }

func (c *Caller) sees(scope countersign.Scope) bool {
	return slices.ContainsFunc(c.Scopes, func(own countersign.Scope) bool { return covers(own, scope) })
}

// permit returns a [*wire.DeniedError] unless the caller has the scope and one of the rights. The scope is not zero, because
// decoding has applied the default.
func (c *Caller) permit(scope countersign.Scope, rights ...Right) error {
	if err := valid.QueueOrStore(scope); err != nil {
		return err
	}
	return c.decide(scope, c.sees(scope), rights)
}

// permitCall is the check that needs no body. It returns a [*wire.DeniedError] if no request of a call can be permitted.
func (c *Caller) permitCall(name string, rights []Right) error {
	isOpen := len(rights) == 0
	mayAddNames := name == "RegisterTriggers" && c.has(Record)
	if isOpen || mayAddNames {
		return nil
	}
	return c.decide(countersign.Scope{}, true, rights)
}

// permitAnyScope is permit for what all queues of an event store share. The caller needs one of them.
func (c *Caller) permitAnyScope(eventStore string, rights ...Right) error {
	if err := countersign.CheckIdentity("event store", eventStore); err != nil {
		return err
	}
	hasScope := slices.ContainsFunc(c.Scopes, func(own countersign.Scope) bool { return own.EventStore == eventStore })
	return c.decide(wholeOf(eventStore), hasScope, rights)
}

// permitNamespace is permit for events and receipts.
func (c *Caller) permitNamespace(ns countersign.Namespace, rights ...Right) error {
	if err := ns.Check(); err != nil { // without a name, its scope would be the whole event store
		return err
	}
	return c.permit(jobstep.Scope(ns), rights...)
}

func (c *Caller) decide(scope countersign.Scope, hasScope bool, rights []Right) error {
	if !slices.ContainsFunc(rights, c.has) {
		return &wire.DeniedError{Caller: c.Name, Right: string(rights[0]), Scope: scope}
	}
	if !hasScope {
		return &wire.DeniedError{Caller: c.Name, Scope: scope}
	}
	return nil
}

// visibleCause returns a cause, or nothing if it has the name of a scope that is not the caller's.
func (c *Caller) visibleCause(cause countersign.Subject) countersign.Subject {
	if cause == "" {
		return ""
	}
	kind, names, _ := cause.Parse() // a text of another form has no kind
	switch kind {
	case countersign.TriggerSubject, countersign.ScheduleSubject, countersign.PartitionSubject:
		if !c.sees(countersign.Scope{EventStore: names[0], Namespace: names[1], Application: names[1] == ""}) {
			return ""
		}
	}
	return cause
}

// visibleOccurrence returns a job without what it has of other scopes. That of an application can have receipts in each namespace.
func (c *Caller) visibleOccurrence(o occurrence.Occurrence) occurrence.Occurrence {
	o.Cause = c.visibleCause(o.Cause)
	o.Receipts = slices.DeleteFunc(slices.Clone(o.Receipts), func(r receipt.Receipt) bool {
		return !c.sees(jobstep.Scope(r.Key.Namespace))
	})
	return o
}
