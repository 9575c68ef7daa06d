package inspector

import (
	"context"
	"math"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var effectsAfter = table.NewQuery(schema.OutboxTable, "", "owner_key effect_id")

// ListSent implements [inspect.Port]. It reads the effects before their owners, so that a concurrent commit can't add
// an effect whose owner is not known.
func ListSent(ctx context.Context, db driver.Reader) ([]inspect.Effect, error) {
	byOwner := map[int64][]relay.EffectStatus{}
	err := table.EachPage(ctx, db, effectsAfter, schema.EffectRow{Owner: math.MinInt64}, func(page *table.Read[schema.EffectRow]) error {
		for row := range page.Each {
			byOwner[row.Owner] = append(byOwner[row.Owner], row.Status())
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	var sent []inspect.Effect
	err = table.EachPage(ctx, db, ownerNamesAfter, schema.OwnerRow{Key: math.MinInt64}, func(page *table.Read[schema.OwnerRow]) error {
		for owner := range page.Each {
			for _, status := range byOwner[owner.Key] {
				sent = append(sent, inspect.Effect{Owner: owner.ID, EffectStatus: status})
			}
		}
		return nil
	})
	return sent, err
}
