package datasubject

import (
	"context"
	"sync/atomic"
)

// A projectedOwner is the owner whose records a projection applies.
type projectedOwner struct {
	id    string
	label atomic.Pointer[Label] // nil until it is read
}

// ForOwner is [ForHandler] for the function of a projection, which applies the records of one owner. The person and the
// tenant of that owner are the asker of the jobs that the function enqueues: see [AskerOf].
func ForOwner(ctx context.Context, owner string) context.Context {
	c := derive(ForHandler(ctx))
	c.owner, c.hidesOwnersTenant = &projectedOwner{id: owner}, false
	return c
}

// AskerOf returns the label of the owner that [ForOwner] has put into ctx, as an asker, or the zero label. It leaves out
// the person if the handler has said that its work is shared, and the tenant if the handler has called [WithTenant].
//
// read returns an owner's label. Only the first call for a context needs it, so a projection that enqueues nothing reads
// nothing.
func AskerOf(ctx context.Context, read func(ctx context.Context, owner string) (Label, error)) (Label, error) {
	c := find(ctx)
	if c == nil || c.owner == nil {
		return Label{}, nil
	}
	if c.owner.label.Load() == nil {
		stored, err := read(ctx, c.owner.id)
		if err != nil {
			return Label{}, err
		}
		c.owner.label.Store(&stored)
	}
	asker := c.owner.label.Load().AsAsker()
	if IsShared(ctx) {
		asker.Subject = ""
	}
	if c.hidesOwnersTenant {
		asker.Tenant = ""
	}
	return asker, nil
}
