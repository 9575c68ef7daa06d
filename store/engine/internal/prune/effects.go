package prune

import (
	"context"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	outboxAfter = table.NewQuery(schema.OutboxTable, "", "owner_key effect_id", table.Show("owner_key effect_id receipt_id committed_at"))
	effectAge   = table.With(schema.EffectByID, table.Show("owner_key effect_id kind not_before receipt_id committed_at"))
	receiptAge  = table.With(schema.ReceiptByID, table.Show("owner_key receipt_id committed_at"))
)

func (p *pruning) effects(ctx context.Context) (end bool, err error) {
	if p.policy.Effects == 0 {
		return true, nil
	}
	cut := p.cut(p.policy.Effects)
	expired := expiry{cut}
	isOld := expired.coversEffect
	old, last, end, err := findOld(ctx, p.db, outboxAfter, schema.EffectRow{Owner: p.next.Key, Effect: durable.Effect{ID: p.next.Name}}, isOld)
	p.next.Key = last.Owner
	p.next.Name = last.ID
	if err != nil || len(old) == 0 {
		return end, err
	}
	awaited, err := ledger.AwaitedEffects(ctx, p.ledger, agesOf(p.policy).passID(p.next.Pass), cut)
	if err != nil {
		return false, err
	}
	return end, p.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		owners, err := ownerrows.LockFree(ctx, tx, func(yield func(int64) bool) {
			for _, row := range old {
				yield(row.Owner)
			}
		})
		if err != nil {
			return err
		}
		found := table.Find(effectAge, old...)
		receipts := table.Find(receiptAge)
		if err := tx.Read(ctx, &found.Read); err != nil {
			return err
		}
		byReceipt := map[schema.EffectKey]schema.EffectRow{}
		for row := range found.Each {
			if owner, locked := owners[row.Owner]; locked && isOld(row) && !awaited.Has(owner.ID, row.ID) {
				byReceipt[schema.EffectKey{Owner: row.Owner, ID: row.ReceiptID}] = row
				receipts.Add(schema.ReceiptRow{Owner: row.Owner, Receipt: durable.Receipt{ID: row.ReceiptID}})
			}
		}
		if err := tx.Read(ctx, &receipts.Read); err != nil {
			return err
		}
		gone := table.Delete(schema.OutboxTable)
		received := table.Delete(schema.ReceiptTable)
		parked := table.Delete(schema.ParkedTable)
		marks := table.Delete(schema.MarkTable) // that of a cancelled timer stays until its time
		for row := range receipts.Each {
			if expired.coversReceipt(row) {
				effect := byReceipt[schema.EffectKey{Owner: row.Owner, ID: row.ID}]
				gone.Add(effect)
				received.Add(row)
				parked.Add(schema.ParkedRow{Owner: row.Owner, Effect: effect.ID})
				if !effect.NotBefore.IsZero() {
					marks.Add(schema.MarkRow{Kind: effect.Kind, At: effect.NotBefore.UnixMicro(), Owner: row.Owner, Effect: effect.ID})
				}
			}
		}
		p.pruned.Effects = gone.Rows.Len()
		return tx.Write(ctx, gone.Write, received.Write, parked.Write, marks.Write)
	})
}
