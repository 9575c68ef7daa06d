package ledger

import (
	"context"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// EachAwaiting calls f for every record that waits for the receipt of its handoff. It reads the whole ledger, because
// no index has these records.
func EachAwaiting(ctx context.Context, db driver.Reader, f func(r ack.Record)) error {
	return table.Each(ctx, db, schema.EvidenceTable, func(row schema.EvidenceRow) {
		if row.Listed != string(ack.EffectIndeterminate) && !strings.Contains(row.Record, string(ack.PendingEffect)) {
			return // decoding takes longer than reading
		}
		r, err := row.Decode(time.Time{})
		if err == nil && r.Handoff != "" && (r.State == ack.PendingEffect || r.State == ack.EffectIndeterminate) {
			f(r)
		}
	})
}

// AwaitedHandoffs are the effects whose receipts the ledger waits for.
type AwaitedHandoffs struct {
	pass     int64
	asOf     time.Time // the store's time before the ledger was read
	handoffs map[string]bool
}

// Has reports whether the ledger waits for the receipt of an effect.
func (a *AwaitedHandoffs) Has(owner, effect string) bool {
	return a.handoffs[ack.EffectID(owner, effect)]
}

// AwaitedEffects returns the effects that a pass of retention must keep, among those with a receipt from cut or earlier.
//
// The steps of a pass share the result. That is safe because a handoff commits together with its effect: if the receipt is older than
// the read of the ledger, that read has seen the record.
func AwaitedEffects(ctx context.Context, l *Ledger, pass int64, cut time.Time) (*AwaitedHandoffs, error) {
	now, err := l.db.Now(ctx)
	if err != nil {
		return nil, err
	}
	if known := l.awaited.Load(); known != nil && known.pass == pass && cut.Before(known.asOf) && !clockjump.IsAhead(known.asOf, now) {
		return known, nil
	}
	awaited := &AwaitedHandoffs{pass: pass, asOf: now, handoffs: map[string]bool{}}
	if err := EachAwaiting(ctx, l.db, func(r ack.Record) { awaited.handoffs[r.Handoff] = true }); err != nil {
		return nil, err
	}
	l.awaited.Store(awaited)
	return awaited, nil
}

// SaveHandoffOutcomes copies the outcomes of a closed owner's receipts into the records that wait for them, so that erasing the owner
// does not change how their messages end. It can be repeated.
func SaveHandoffOutcomes(ctx context.Context, db driver.Driver, owner string) error {
	row, err := schema.FindOwner(ctx, db, schema.OwnerByID, owner)
	if err != nil || row.Mode == 0 {
		return err
	}
	receipts, err := table.Get(ctx, db, schema.ReceiptsOf, 1, schema.ReceiptRow{Owner: row.Key})
	if err != nil || len(receipts) == 0 && !row.IsReserved() { // see [schema.EffectRow.OwnReceipt]
		return err
	}
	prefix := ack.EffectID(owner, "")
	var waiting []ack.Record
	err = EachAwaiting(ctx, db, func(r ack.Record) {
		if strings.HasPrefix(r.Handoff, prefix) && r.HandoffOutcome == "" {
			waiting = append(waiting, r)
		}
	})
	if err != nil {
		return err
	}
	for _, r := range waiting {
		effect := schema.EffectRow{Owner: row.Key, Effect: durable.Effect{ID: strings.TrimPrefix(r.Handoff, prefix)}}
		err := txn.Run(ctx, db, func(ctx context.Context, tx driver.Tx) error {
			return saveHandoffOutcome(ctx, tx, r.Key, effect)
		}, func(err error) error {
			return &durable.UnknownOutcomeError{Op: durable.OpEraseOwner, Owner: owner, Err: err}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// SaveOutcomesOf is [SaveHandoffOutcomes] for the owners of some effects. It reads the ledger again only for those that it waits for.
func SaveOutcomesOf(ctx context.Context, db driver.Driver, effects []inspect.EffectRef) error {
	owners := make(map[string]string, len(effects)) // by handoff
	for _, e := range effects {
		owners[ack.EffectID(e.Owner, e.ID)] = e.Owner
	}
	isAwaited := map[string]bool{}
	err := EachAwaiting(ctx, db, func(r ack.Record) {
		if owner, isWanted := owners[r.Handoff]; isWanted && r.HandoffOutcome == "" {
			isAwaited[owner] = true
		}
	})
	if err != nil {
		return err
	}
	for owner := range isAwaited {
		if err := SaveHandoffOutcomes(ctx, db, owner); err != nil {
			return err
		}
	}
	return nil
}

// saveHandoffOutcome copies the outcome of an effect into the record with this key, if the effect has a receipt.
func saveHandoffOutcome(ctx context.Context, tx driver.Tx, key string, effect schema.EffectRow) error {
	records := table.Find(lockEvidence, schema.EvidenceRow{Key: key})
	effects := table.Find(schema.EffectByID, effect)
	if err := tx.Read(ctx, &records.Read, &effects.Read); err != nil || records.Found.Len() == 0 || effects.Found.Len() == 0 {
		return err
	}
	receipts, err := schema.ReadReceipts(ctx, tx, effects.Rows())
	if err != nil || len(receipts) == 0 {
		return err
	}
	record, err := records.Row(0).Decode(time.Time{})
	if err != nil {
		return err
	}
	record.HandoffOutcome = receipts[effect.Key()].Outcome
	row, err := schema.NewEvidenceRow(record)
	if err != nil {
		return err
	}
	return tx.Write(ctx, table.Put(schema.EvidenceTable, row).Write)
}
