package list

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/relay"
)

// ownerParts has the subject of the last owner as its cursor. No owner needs attention, so a list of all kinds has none.
func ownerParts(_ context.Context, v *record.View, f model.Filter) ([]part, error) {
	if f.Kind == "" || f.Tenant != "" || !matchesTime(f, time.Time{}) { // an owner has neither a tenant nor a time
		return nil, nil
	}
	if v.HasTenant() && v.Console.ShowsOwner == nil {
		return nil, nil
	}
	owners := part{countersign.OwnerSubject, func(ctx context.Context, after string, limit int) (items []model.Item, next string, err error) {
		req := inspect.ListOwners{Prefix: f.Name, Limit: limit}
		if after != "" {
			kind, names, err := countersign.Subject(after).Parse()
			if err != nil || kind != countersign.OwnerSubject || durable.CheckOwner(names[0]) != nil {
				return nil, "", record.ErrCursor
			}
			req.After = names[0]
		}
		items, err = listShownOwners(ctx, v, req)
		if err != nil {
			return nil, "", err
		}
		if len(items) == limit {
			next = string(items[limit-1].Subject)
		}
		return items, next, nil
	}}
	return []part{owners.onlyIn(string(f.State))}, nil
}

// listShownOwners returns the first owners that the view shows. It reads on until the page is full, because the
// cursor of a shorter page would give away the id of a hidden owner.
func listShownOwners(ctx context.Context, v *record.View, req inspect.ListOwners) (items []model.Item, _ error) {
	wanted := req.Limit
	for {
		heads, err := v.Reader.ListOwners(ctx, req)
		if err != nil {
			return nil, err
		}
		for _, head := range heads {
			req.After = head.Owner
			if !v.ShowsOwner(head.Owner) {
				continue
			}
			isHidden, err := v.WrapperHidesOwner(ctx, head.Owner)
			if err != nil {
				return nil, err
			}
			if !isHidden {
				items = append(items, record.OwnerItem(head, durable.Closing{}))
			}
			if len(items) == wanted {
				return items, nil
			}
		}
		if len(heads) < req.Limit {
			return items, nil
		}
		req.Limit = record.MostOfOneRead
	}
}

func effectParts(_ context.Context, v *record.View, f model.Filter) ([]part, error) {
	if f.State == record.StatePending || f.State == record.StateRetrying {
		return []part{{countersign.EffectSubject, func(ctx context.Context, after string, limit int) (items []model.Item, next string, err error) {
			effects, next, err := v.Reader.ListEffects(ctx, inspect.ListEffects{Failed: f.State == record.StateRetrying, Limit: limit, After: after})
			if err != nil {
				return nil, "", err
			}
			if items, err = v.EffectItems(ctx, effects); err != nil {
				return nil, "", err
			}
			return keepMatching(f, items), next, nil
		}}}, nil
	}
	return []part{{countersign.EffectSubject, func(ctx context.Context, after string, limit int) (items []model.Item, next string, err error) {
		page, err := v.DB.ListParked(ctx, relay.ListParked{Limit: limit, After: after})
		if err != nil {
			return nil, "", err
		}
		for _, p := range page.Parked {
			items = append(items, record.EffectItem(p.Owner, relay.EffectStatus{Effect: p.Effect, Error: p.Error, ParkedAt: p.ParkedAt, HoldsKey: p.HoldsKey, Origin: p.Origin}))
		}
		return keepMatching(f, items), page.Next, nil
	}}}, nil
}
