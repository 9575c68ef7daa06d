package countersign

import "github.com/countersign/countersign/internal/datasubject"

// A Scope names a queue of work: that of a namespace, or the one that an application shares
// across all namespaces of an event store. Make it with [Application] or [Namespace.Scope].
type Scope struct {
	EventStore  string
	Namespace   string // empty for the queue of an application
	Application bool
}

// Application returns the scope of the queue that belongs to no namespace of the event store.
func Application(eventStore string) Scope { return Scope{EventStore: eventStore, Application: true} }

// Scope returns the scope of the namespace's queue.
func (n Namespace) Scope() Scope { return Scope{EventStore: n.EventStore, Namespace: n.Name} }

// DefaultScope returns the scope that is used where nobody names one: the queue of the namespace
// "default" in the event store "default".
func DefaultScope() Scope {
	return Namespace{EventStore: "default", Name: datasubject.DefaultNamespace}.Scope()
}

// Check returns the first error that [CheckIdentity] finds in the names. A scope has either a
// namespace or Application.
func (s Scope) Check() error {
	if s.Application {
		if s.Namespace != "" {
			return &MalformedError{Field: "scope", Reason: "is an application's, and has a namespace"}
		}
		return CheckIdentity("event store", s.EventStore)
	}
	return Namespace{EventStore: s.EventStore, Name: s.Namespace}.Check()
}
