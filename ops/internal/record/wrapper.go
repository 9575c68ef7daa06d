package record

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/ops/internal/viewer"
)

// CheckQueues is [viewer.CheckQueues] for a call that finds records without going through their queues. The
// console has made that check at the start of its request.
func (s Store) CheckQueues(ctx context.Context) error {
	if s.Console != nil {
		return nil
	}
	return viewer.CheckQueues(ctx, s.DB)
}

// WrapperHidesOwner reports whether a wrapper calls an owner unknown, or refuses it with an error of its own. Behind a
// wrapper, each call takes a request.
func (v *View) WrapperHidesOwner(ctx context.Context, id string) (bool, error) {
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

// WrapperHidesFromConsole reports whether the console must leave the effects of an owner alone, because a wrapper
// hides or refuses that owner. A program still reaches them by their subjects.
func (v *View) WrapperHidesFromConsole(ctx context.Context, owner string) (bool, error) {
	if v.Console == nil || reserved.IsOwner(owner) {
		return false, nil
	}
	isHidden, err := v.WrapperHidesOwner(ctx, owner)
	if errors.Is(err, countersign.ErrRefused) {
		return true, nil
	}
	return isHidden, err
}
