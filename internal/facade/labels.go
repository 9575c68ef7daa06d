package facade

import (
	"context"

	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/tenant"
	"github.com/countersign/countersign/occurrence"
)

// A label crosses the network in two parts. The data subject is a field of each record, so that an older server refuses it and does not
// lose it. The inherited tenant is a header, which such a server ignores, because a program that names no subject sends that too.

// LabelOf returns the two parts for the jobs that are recorded with a context.
func LabelOf(ctx context.Context) (dataSubject, tenantHash string) {
	return partsOf(datasubject.Of(ctx))
}

// LabelToPassOn returns the two parts for the jobs that a job's handler records.
func LabelToPassOn(job occurrence.Claimed) (dataSubject, tenantHash string) {
	return partsOf(tenant.LabelToPassOn(job.Label, job.Scope.EventStore, job.Scope.Namespace))
}

func partsOf(l datasubject.Label) (dataSubject, tenantHash string) {
	if l.Subject == "" {
		return "", l.Tenant
	}
	return l.Text(), l.Tenant
}

// WithTenantHash returns a context whose jobs inherit a tenant, and no data subject. A malformed hash is ignored.
func WithTenantHash(ctx context.Context, hash string) context.Context {
	if !datasubject.IsHash(hash) {
		hash = ""
	}
	return datasubject.With(ctx, datasubject.Label{Tenant: hash})
}
