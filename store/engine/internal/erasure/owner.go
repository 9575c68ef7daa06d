package erasure

import (
	"context"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// EffectHeads are the effects of an owner, without their payloads.
var EffectHeads = table.NewQuery(schema.OutboxTable, "owner_key", "effect_id", table.Show("owner_key effect_id accepted_at kind not_before phase receipt_id committed_at trace"))

// BeginOwner deletes the rows that begin with the key of an owner. The transaction must mark the owner as erased.
//
// With a limit of 0 it deletes them all. Otherwise it deletes up to limit rows, and stores an erasure for the rest: see
// [Eraser.FinishOwner].
func BeginOwner(ctx context.Context, tx driver.Tx, owner schema.OwnerRow, limit int, now time.Time) error {
	if limit <= 0 {
		return deleteOwnerAtOnce(ctx, tx, owner.Key)
	}
	rest := &Erasure{Owner: owner.ID, Since: now.UTC(), Parents: []Parent{{Table: schema.OwnerTable.Name, Key: owner.Key}}}
	first := step{Erasure: rest, tx: tx, budget: limit}
	done, err := first.run(ctx)
	if done || err != nil {
		return err
	}
	return tx.Write(ctx, table.Put(schema.PropertyTable, rest.row(ownerProperty(owner.ID))).Write)
}

// FinishOwner deletes the rows that [BeginOwner] has left, if any. Every failure is an unknown outcome.
func (e *Eraser) FinishOwner(ctx context.Context, owner string) error {
	return e.finish(ctx, ownerProperty(owner))
}

func deleteOwnerAtOnce(ctx context.Context, tx driver.Tx, key int64) error {
	err := table.EachPage(ctx, tx, EffectHeads, schema.EffectRow{Owner: key}, func(page *table.Read[schema.EffectRow]) error {
		return tx.Write(ctx, deleteTimers(page))
	})
	if err != nil {
		return err
	}
	for _, t := range childTables[schema.OwnerTable.Name] {
		if _, err := tx.DeleteAll(ctx, t.Table, key); err != nil {
			return err
		}
	}
	return nil
}

// deleteTimers returns the write that deletes the timers of delayed effects. Their key does not begin with the owner's.
func deleteTimers(effects *table.Read[schema.EffectRow]) driver.Write {
	timers := table.Delete(schema.TimerTable)
	for e := range effects.Each {
		if e.Phase == schema.EffectDelayed {
			timers.Add(schema.TimerOf(e.Owner, e.Effect))
		}
	}
	return timers.Write
}
