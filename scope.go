package countersign

import (
	"context"

	"github.com/countersign/countersign/internal/datasubject"
)

// A Namespace is a part of an event store, for example that of one tenant. Event
// sequences, receipts and observers belong to a namespace. Event types and constraints
// belong to the event store and apply to all its namespaces.
//
// The first write creates both. Both names are required.
type Namespace struct {
	EventStore string
	Name       string
}

// Check returns the first error that [CheckIdentity] finds in the two names.
func (n Namespace) Check() error {
	if err := CheckIdentity("event store", n.EventStore); err != nil {
		return err
	}
	return CheckIdentity("namespace", n.Name)
}

// WithTenant returns a context for a request of one tenant. Call it once, for example in your HTTP middleware. The
// context acts like that of a job in the tenant's queue:
//
//   - Job kinds, flows and machines with the option PerTenant use this tenant. Such a machine refuses the owners of
//     other tenants, and so does durable.History.
//   - Outbox messages and effects belong to the tenant, unless they name another one.
//   - Other job kinds keep their queue, but ops.EraseTenant erases the jobs that the request has recorded there.
//     Others may share one with a unique key, so the erasure waits for that one or lists it.
//
// It replaces the tenant of ctx, and keeps its data subject. Pass the zero Namespace for work that serves all tenants.
//
// All tenants share the ids of messages and owners, the keys of the outbox, and data subjects. Put the tenant into
// these, as in "acme/order-7". Otherwise once.Do takes a tenant's message for a duplicate of another's with that id.
func WithTenant(ctx context.Context, tenant Namespace) context.Context {
	return datasubject.WithTenant(ctx, tenant.EventStore, tenant.Name)
}

// TenantOf returns the tenant of [WithTenant], or the namespace of the job, flow or event that ctx handles. The error
// is a [*MalformedError] if there is none, and that of [Namespace.Check] if its names are invalid.
//
// The namespace "default" is no tenant. A job in a shared queue, a publisher and a projection have none either, even if
// a tenant's request has caused their work: they call WithTenant again.
func TenantOf(ctx context.Context) (Namespace, error) {
	var tenant Namespace
	if ctx != nil {
		tenant.EventStore, tenant.Name = datasubject.TenantOf(ctx)
	}
	if !datasubject.IsTenant(tenant.Name) {
		return Namespace{}, &MalformedError{Field: "context", Reason: "has no tenant: call countersign.WithTenant"}
	}
	if err := tenant.Check(); err != nil {
		return Namespace{}, err
	}
	return tenant, nil
}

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
