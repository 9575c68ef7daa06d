package durable

import (
	"context"

	"github.com/countersign/countersign/internal/repeat"
)

// A Grant is the authority to write to an owner: only the holder of the current fence
// may commit. It is a plain value. It ends when another process acquires the owner. The
// store checks that at each commit; the value itself doesn't change.
type Grant struct {
	Owner string
	Fence uint64
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the
// grant is malformed.
func (g Grant) Check() error { return AdvanceFence{Owner: g.Owner, Fence: g.Fence}.Check() }

// Acquire takes the authority over an owner. It creates the owner in the machine's mode
// if it doesn't exist, and advances the fence. The previous holder loses its authority:
// its next commit returns a [*StaleFenceError].
//
// If the outcome stays unknown, the error is an [*UnknownOutcomeError], and you can call
// Acquire again. If the owner exists in another mode, it is an [*IdentityConflictError].
//
// If the host's store is a transaction of yours, the grant is valid only after that has
// committed.
func (h *Host[State, Command, Event]) Acquire(ctx context.Context, owner string) (Grant, error) {
	return h.untyped().acquire(ctx, owner)
}

func (h *untypedHost) acquire(ctx context.Context, owner string) (Grant, error) {
	if err := h.ready(ctx); err != nil {
		return Grant{}, err
	}
	if err := h.machine.checkOwner(owner); err != nil {
		return Grant{}, err
	}
	create := CreateOwner{Owner: owner, Mode: h.machine.mode}
	if _, err := repeat.WhileUnknown(ctx, h.repeats, func() (Head, error) { return h.store.CreateOwner(ctx, create) }); err != nil {
		return Grant{}, err
	}
	next := AdvanceFence{Owner: owner, Next: true} // one of unknown outcome is followed by a greater one
	head, err := repeat.WhileUnknown(ctx, h.repeats, func() (Head, error) { return h.store.AdvanceFence(ctx, next) })
	if err != nil {
		return Grant{}, err
	}
	return Grant{Owner: owner, Fence: head.Fence}, nil
}
