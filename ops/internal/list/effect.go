package ops

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/relay"
)

func effectParts(_ context.Context, l *look, f Filter) ([]part, error) {
	if f.State == statePending || f.State == stateRetrying {
		return []part{{countersign.EffectSubject, func(ctx context.Context, after string, limit int) (items []Item, next string, err error) {
			effects, next, err := l.reader.ListEffects(ctx, inspect.ListEffects{Failed: f.State == stateRetrying, Limit: limit, After: after})
			if err != nil {
				return nil, "", err
			}
			items, err = l.effectItems(ctx, effects)
			return f.keep(items), next, err
		}}}, nil
	}
	return []part{{countersign.EffectSubject, func(ctx context.Context, after string, limit int) (items []Item, next string, err error) {
		page, err := l.db.ListParked(ctx, relay.ListParked{Limit: limit, After: after})
		for _, p := range page.Parked {
			items = append(items, effectItem(p.Owner, relay.EffectStatus{Effect: p.Effect, Error: p.Error, ParkedAt: p.ParkedAt}))
		}
		return f.keep(items), page.Next, err
	}}}, nil
}
