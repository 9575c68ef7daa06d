package durable

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
)

// OtherTenantError says that the owner belongs to another tenant than the call: see [Machine].PerTenant. Nothing was
// written or returned, and the error does not say whose the owner is. It matches [countersign.ErrRefused].
//
// Usually two tenants have chosen the same id, so put the tenant into the id. To act for the owner's tenant on purpose,
// name that tenant with [countersign.WithTenant]. Both are changes of your program, after which the message can
// succeed, so [RefusesDelivery] is false. If a client has chosen the id, answer as for an [*UnknownOwnerError].
type OtherTenantError struct{ Owner string }

func (e *OtherTenantError) Error() string {
	return fmt.Sprintf("durable: owner %q belongs to another tenant: put the tenant into the id, "+
		"or call countersign.WithTenant to act for the owner's tenant", e.Owner)
}

// Is reports whether target is the error's kind.
func (e *OtherTenantError) Is(target error) bool { return target == countersign.ErrRefused }

// callerTenant returns the tenant of ctx, or the zero value if it has none. Unlike [countersign.TenantOf], it also
// returns a tenant with invalid names, which must not read all owners.
func callerTenant(ctx context.Context) countersign.Namespace {
	if ctx == nil {
		return countersign.Namespace{}
	}
	eventStore, name := datasubject.TenantOf(ctx)
	if !datasubject.IsTenant(name) {
		return countersign.Namespace{}
	}
	return countersign.Namespace{EventStore: eventStore, Name: name}
}

// tenantOf returns the tenant to whose owners a call is restricted. The zero value reaches all owners.
func (m *untypedMachine) tenantOf(ctx context.Context) countersign.Namespace {
	if !m.isPerTenant {
		return countersign.Namespace{}
	}
	return callerTenant(ctx)
}

// requireTenant refuses a command or an import without a valid tenant, if the machine has PerTenant.
func (m *untypedMachine) requireTenant(ctx context.Context) error {
	if !m.isPerTenant {
		return nil
	}
	if _, err := countersign.TenantOf(ctx); err != nil {
		return fmt.Errorf("durable: the machine has PerTenant: %w", err)
	}
	return nil
}

// checkTenant returns the first error in a tenant's names. The zero value is valid.
func checkTenant(tenant countersign.Namespace) error {
	if tenant == (countersign.Namespace{}) {
		return nil
	}
	return tenant.Check()
}
