// Package tenant tells code inside a user's function for which namespace that function runs. Outbox messages store it.
package tenant

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
)

type key struct{}

// NewContext returns a context for a function that runs for a namespace. The empty name is that of an application's queue, and hides
// the tenant of an outer function.
func NewContext(ctx context.Context, namespace string) context.Context {
	return context.WithValue(ctx, key{}, namespace)
}

// Of returns what [NewContext] has set, or "".
func Of(ctx context.Context) string {
	namespace, _ := ctx.Value(key{}).(string)
	return namespace
}

// IsName reports whether a namespace is that of a tenant. The default one and an application's queue serve everybody.
func IsName(namespace string) bool {
	return namespace != "" && namespace != countersign.DefaultScope().Namespace
}

// LabelToPassOn returns the label that a record in a namespace passes on. stored is the text of its own, which lacks the tenant if the
// namespace names that.
func LabelToPassOn(stored, eventStore, namespace string) datasubject.Label {
	label := datasubject.Parse(stored)
	if IsName(namespace) {
		label.Tenant = datasubject.HashTenant(eventStore, namespace)
	}
	return label
}
