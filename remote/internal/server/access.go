package server

import (
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/remote/internal/wire"
)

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
