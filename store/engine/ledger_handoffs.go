package engine

import (
	"context"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
)

// eachAwaiting calls f for every record that waits for the receipt of its handoff. It reads the whole ledger: processes of older
// releases would not maintain an index of these records.
func eachAwaiting(ctx context.Context, db driver.Reader, f func(r ack.Record)) error {
	return each(ctx, db, evidenceTable, func(row evidenceRow) {
		if row.Listed != string(ack.EffectIndeterminate) && !strings.Contains(row.Record, string(ack.PendingEffect)) {
			return // decoding takes longer than reading
		}
		r, err := row.record(time.Time{})
		if err == nil && r.Handoff != "" && (r.State == ack.PendingEffect || r.State == ack.EffectIndeterminate) {
			f(r)
		}
	})
}

// awaitedHandoffs are the effects whose receipts the ledger waits for.
type awaitedHandoffs struct {
	pass     int64
	asOf     time.Time // the store's time before the ledger was read
	handoffs map[string]bool
}

func (a *awaitedHandoffs) has(owner, effect string) bool {
	return a.handoffs[ack.EffectID(owner, effect)]
}

// awaitedEffects returns the effects that a pass of retention must keep, among those with a receipt from cut or earlier.
//
// The steps of a pass share the result. That is safe because a handoff commits together with its effect: if the receipt is older than
// the read of the ledger, that read has seen the record.
func awaitedEffects(ctx context.Context, l *Ledger, pass int64, cut time.Time) (*awaitedHandoffs, error) {
	if known := l.awaited.Load(); known != nil && known.pass == pass && cut.Before(known.asOf) {
		return known, nil
	}
	now, err := l.db.Now(ctx)
	if err != nil {
		return nil, err
	}
	awaited := &awaitedHandoffs{pass: pass, asOf: now, handoffs: map[string]bool{}}
	if err := eachAwaiting(ctx, l.db, func(r ack.Record) { awaited.handoffs[r.Handoff] = true }); err != nil {
		return nil, err
	}
	l.awaited.Store(awaited)
	return awaited, nil
}

// saveHandoffOutcomes copies the outcomes of a closed owner's receipts into the records that wait for them, so that erasing the owner
// does not change how their messages end. It can be repeated.
func saveHandoffOutcomes(ctx context.Context, db driver.Driver, owner string) error {
	owners := ownerByID.find(ownerRow{ID: owner})
	if err := db.Read(ctx, &owners.Read); err != nil || owners.Found.Len() == 0 {
		return err
	}
	ownerKey := owners.row(0).Key
	receipts := receiptsOf.find(receiptRow{Owner: ownerKey})
	receipts.Limit = 1
	if err := db.Read(ctx, &receipts.Read); err != nil || receipts.Found.Len() == 0 {
		return err
	}
	prefix := ack.EffectID(owner, "")
	var waiting []ack.Record
	err := eachAwaiting(ctx, db, func(r ack.Record) {
		if strings.HasPrefix(r.Handoff, prefix) && r.HandoffOutcome == "" {
			waiting = append(waiting, r)
		}
	})
	if err != nil {
		return err
	}
	for _, r := range waiting {
		effect := effectRow{Owner: ownerKey, Effect: durable.Effect{ID: strings.TrimPrefix(r.Handoff, prefix)}}
		err := change(ctx, db, func(ctx context.Context, tx driver.Tx) error {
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

// saveHandoffOutcome copies the outcome of an effect into the record with this key, if the effect has a receipt.
func saveHandoffOutcome(ctx context.Context, tx driver.Tx, key string, effect effectRow) error {
	records := lockEvidence.find(evidenceRow{Key: key})
	effects := effectByID.find(effect)
	if err := tx.Read(ctx, &records.Read, &effects.Read); err != nil || records.Found.Len() == 0 || effects.Found.Len() == 0 {
		return err
	}
	receipts := receiptHeads.find(receiptRow{Owner: effect.Owner, Receipt: durable.Receipt{ID: effects.row(0).ReceiptID}})
	if err := tx.Read(ctx, &receipts.Read); err != nil || receipts.Found.Len() == 0 {
		return err
	}
	record, err := records.row(0).record(time.Time{})
	if err != nil {
		return err
	}
	record.HandoffOutcome = receipts.row(0).Outcome
	row, err := newEvidenceRow(record)
	if err != nil {
		return err
	}
	return tx.Write(ctx, evidenceTable.put(row).Write)
}
