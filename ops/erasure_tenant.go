package ops

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/erasure"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/store"
)

// A TenantErasure says what [EraseTenant] has done, or would do. See [model.TenantErasure] for the fields.
type TenantErasure = model.TenantErasure

// TenantRecords counts the records of a tenant, apart from its events. See [model.TenantRecords] for the fields.
type TenantRecords = model.TenantRecords

// EraseTenant erases a namespace, and all that its stored tenants and causes lead to. Call it until the result IsComplete: from then on,
// none of the jobs and outbox messages that it has found is run or sent. It can't be taken back. It has three phases:
//
//  1. It pauses the tenant's job kinds, cancels its jobs and flows without undoing or compensating anything, removes its schedules, and
//     discards its unpublished outbox messages. That includes the jobs that the tenant has caused in queues without a tenant,
//     which inherit it for this purpose, unless they have a unique key.
//     It deletes the rows of new_jobs that ask for such jobs, also those that are dead letters.
//  2. When no handler or relay holds a lease for any of these, it erases the records outside of the namespace:
//     those jobs, outbox messages, answers, dead letters and the keys of named limits. Until then it returns with Remains.
//     The owners of machines with PerTenant go last, and are closed for good.
//  3. It drops the namespace, with its jobs, events and observers.
//
// A call in doubt, such as one that the erasure has interrupted, is not looked up any more. Its record stays for an operator, with the
// idempotency key and without data, and is among LeftAlone. If you need more than that key to resolve it, do so first: a dry run has it too.
//
// Any other owner that the tenant's work has created, and any schedule that it has created in another queue, is among
// LeftAlone and goes on working.
//
// The records of other tenants stay, even if this one has caused them. Nothing is found by a name or a payload, and
// [TenantErasure].Unknown says which records that misses. Stop recording work for the tenant first: new work is not refused.
//
// Of d it needs the Operator and the Reason, which the audit log gets. With DryRun it needs neither, and changes nothing. If you set
// Seen, it must be that of a dry run for the same tenant.
//
// It reads the names and causes of all jobs and outbox messages several times, and writes in small transactions. After an error or a
// crash, call it again. progress is called after each batch with the number of records that it has stopped or erased, and can be nil.
// If it returns false, EraseTenant stops.
//
// A job of another queue can call it with its handler's context. For a job in the tenant's own queue, and for a transaction as db, the
// error is a [*countersign.MalformedError]. So it is for a wrapper that hides queues. A store that is not built on
// package engine gets a
// [*store.UnsupportedError]. A tenant without records is no error, but has a warning.
func EraseTenant(ctx context.Context, db store.Backend, d Decision, tenant countersign.Namespace, progress func(done int) bool) (TenantErasure, error) {
	if err := check(ctx, db); err != nil {
		return TenantErasure{}, err
	}
	return erasure.EraseTenant(ctx, storeOf(db), d, tenant, progress)
}
