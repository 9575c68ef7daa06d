package inspector

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// payloadBytesAtOnce ends a read of payloads, because a page of the largest ones would not fit into memory.
const payloadBytesAtOnce = 1 << 20

var (
	effectTimesAfter = table.NewQuery(schema.OutboxTable, "", "owner_key effect_id", table.Show("owner_key effect_id committed_at"))
	effectPayloads   = table.With(schema.EffectByID, table.MaxBytes(payloadBytesAtOnce))
	stepNamesAfter   = table.NewQuery(schema.EffectReceiptTable, "", "event_store namespace occurrence effect", table.Show("event_store namespace occurrence effect"))
)

// ScanSent implements [inspect.ErasureReader].
func (in *inspector) ScanSent(ctx context.Context, isWanted func(committed time.Time) bool, visit func(inspect.SentMessage)) error {
	return table.EachPage(ctx, in.db, effectTimesAfter, schema.EffectRow{Owner: math.MinInt64}, func(page *table.Read[schema.EffectRow]) error {
		wanted := slices.DeleteFunc(page.Rows(), func(r schema.EffectRow) bool { return !isWanted(r.CommittedAt) })
		if len(wanted) == 0 {
			return nil
		}
		owners := table.Find(ownerNames)
		for at, row := range wanted {
			if at == 0 || wanted[at-1].Owner != row.Owner {
				owners.Add(schema.OwnerRow{Key: row.Owner})
			}
		}
		if err := in.db.Read(ctx, &owners.Read); err != nil {
			return err
		}
		names := map[int64]string{}
		for owner := range owners.Each {
			names[owner.Key] = owner.ID
		}
		wanted = slices.DeleteFunc(wanted, func(r schema.EffectRow) bool { return !reserved.IsOwner(names[r.Owner]) })
		return in.readPayloads(ctx, wanted, func(r schema.EffectRow) {
			visit(inspect.SentMessage{Owner: names[r.Owner], ID: r.ID, CommittedAt: r.CommittedAt, Payload: r.Payload.Bytes})
		})
	})
}

// readPayloads visits the whole rows of those of some effects that still exist.
func (in *inspector) readPayloads(ctx context.Context, unread []schema.EffectRow, visit func(schema.EffectRow)) error {
	for len(unread) > 0 {
		rows := table.Find(effectPayloads, unread...)
		if err := in.db.Read(ctx, &rows.Read); err != nil {
			return err
		}
		isRead := map[schema.EffectKey]bool{}
		for row := range rows.Each {
			isRead[schema.EffectKey{Owner: row.Owner, ID: row.ID}] = true
			visit(row)
		}
		if !rows.Read.Cut() {
			break
		}
		unread = slices.DeleteFunc(unread, func(r schema.EffectRow) bool { return isRead[schema.EffectKey{Owner: r.Owner, ID: r.ID}] })
	}
	return nil
}

// ScanSteps implements [inspect.ErasureReader].
func (in *inspector) ScanSteps(ctx context.Context, id string) (steps []receipt.Key, err error) {
	err = table.EachPage(ctx, in.db, stepNamesAfter, receipt.Receipt{}, func(page *table.Read[receipt.Receipt]) error {
		for row := range page.Each {
			kind, name, _ := jobstep.Parse(row.Key.Effect)
			canHaveResult := kind == jobstep.Result || kind == jobstep.FlowStep
			if canHaveResult && inspect.HasPart(name, id) && jobstep.IsStep(row.Key) {
				steps = append(steps, row.Key)
			}
		}
		return nil
	})
	return steps, err
}
