package inspector

import (
	"context"
	"math"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var effectsAfter = table.NewQuery(schema.OutboxTable, "", "owner_key effect_id")

// ListSent implements [inspect.Port]. It reads the effects before their owners, so that a concurrent commit can't add
// an effect whose owner is not known.
func ListSent(ctx context.Context, db driver.Reader) (sent []inspect.Effect, err error) {
	err = table.EachPage(ctx, db, effectsAfter, schema.EffectRow{Owner: math.MinInt64}, func(page *table.Read[schema.EffectRow]) error {
		rows := page.Rows()
		owners, err := schema.OwnersOf(ctx, db, ownerNames, rows)
		for _, row := range rows {
			if owner := owners[row.Owner].ID; owner != "" {
				sent = append(sent, inspect.Effect{Owner: owner, EffectStatus: row.Status()})
			}
		}
		return err
	})
	return sent, err
}
