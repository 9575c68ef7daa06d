package record

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/ops/internal/tenancy"
	"github.com/countersign/countersign/ops/model"
)

// A wrapper limits an operator to some tenants by leaving the others out of ListQueues. A sender can name a tenant that has no queue,
// so a missing queue alone hides nothing. It does once the wrapper is seen to leave out any.

// readTenantLimit lists the queues once for a view, or once for all views of a request to the console.
func (v *View) readTenantLimit(ctx context.Context) (_ *tenancy.Limit, err error) {
	known := &v.tenants
	if v.Console != nil {
		known = &v.Console.Limit
	}
	if *known == nil {
		*known, err = v.compareQueues(ctx)
	}
	return *known, err
}

func (v *View) compareQueues(ctx context.Context) (*tenancy.Limit, error) {
	reader, canTell := v.Reader.(inspect.OriginReader)
	if !canTell || port.IsUnwrapped(v.DB) {
		return &tenancy.Limit{}, nil
	}
	// In this order, a queue that is created meanwhile does not look hidden.
	all, err := reader.ListQueues(ctx)
	if err != nil {
		return nil, err
	}
	shown, err := v.DB.ListQueues(port.Mark(ctx, func(m *port.Marks) { m.Survey = nil }))
	if err != nil {
		return nil, err
	}
	return tenancy.NewLimit(all, shown), nil
}

// IsLimited reports whether the store hides some queues.
func (v *View) IsLimited(ctx context.Context) (bool, error) {
	limit, err := v.readTenantLimit(ctx)
	return err == nil && limit.IsLimited, err
}

// Hides reports whether the store hides the records of a tenant. It hides none that have no tenant.
func (v *View) Hides(ctx context.Context, tenant string) (bool, error) {
	if tenant == "" {
		return false, nil
	}
	limit, err := v.readTenantLimit(ctx)
	return err == nil && limit.MayLeaveOut(tenant), err
}

// LeavesOut is [View.HidesRecord] for all records of a tenant. Unlike [View.Hides], it is false for a tenant without a
// queue.
func (v *View) LeavesOut(ctx context.Context, tenant string) (bool, error) {
	limit, err := v.readTenantLimit(ctx)
	return err == nil && limit.LeavesOut(tenant), err
}

// KeepShown returns the records whose tenants the store does not hide.
func KeepShown[R any](ctx context.Context, v *View, records []R, tenantOf func(R) string) (shown []R, err error) {
	for _, r := range records {
		isHidden, err := v.Hides(ctx, tenantOf(r))
		if err != nil {
			return nil, err
		}
		if !isHidden {
			shown = append(shown, r)
		}
	}
	return shown, nil
}

// ShownItems is [KeepShown] for items.
func (v *View) ShownItems(ctx context.Context, items []model.Item) ([]model.Item, error) {
	return KeepShown(ctx, v, items, func(i model.Item) string { return i.Tenant })
}

// HidesOwner reports whether a wrapper calls an owner unknown, or refuses it with an error of its own. An owner has no
// tenant, so only the wrapper knows whose it is. Behind a wrapper, each call takes a request.
func (v *View) HidesOwner(ctx context.Context, id string) (bool, error) {
	if port.IsUnwrapped(v.DB) {
		return false, nil
	}
	_, err := v.DB.LoadOwner(ctx, durable.LoadOwner{Owner: id, Parts: &durable.Parts{}})
	isOfWrapper := err != nil && countersign.KindOf(err) == nil && ctx.Err() == nil // such as its own "forbidden"
	if _, isUnknown := errors.AsType[*durable.UnknownOwnerError](err); isUnknown || isOfWrapper {
		return true, nil
	}
	return false, err
}
