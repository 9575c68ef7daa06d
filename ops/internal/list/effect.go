package list

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/relay"
)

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
