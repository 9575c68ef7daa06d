package datasubject

import "context"

// DefaultNamespace is the namespace of countersign.DefaultScope.
const DefaultNamespace = "default"

type tenantKey struct{}

// WithTenant returns a context for a function that runs for a namespace. The empty name is that of an application's
// queue, and hides the tenant of an outer function.
func WithTenant(ctx context.Context, namespace string) context.Context {
	return context.WithValue(ctx, tenantKey{}, namespace)
}

// TenantOf returns what [WithTenant] has set, or "".
func TenantOf(ctx context.Context) string {
	namespace, _ := ctx.Value(tenantKey{}).(string)
	return namespace
}

// IsTenant reports whether a namespace is that of a tenant. The default one and an application's queue serve everybody.
func IsTenant(namespace string) bool {
	return namespace != "" && namespace != DefaultNamespace
}

// LabelToPassOn returns the label that a record in a namespace passes on. stored is the text of its own, which lacks
// the tenant if the namespace names that.
func LabelToPassOn(stored, eventStore, namespace string) Label {
	label := Parse(stored)
	if IsTenant(namespace) {
		label.Tenant = HashTenant(eventStore, namespace)
	}
	return label
}
