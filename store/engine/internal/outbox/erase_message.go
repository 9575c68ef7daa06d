package outbox

import (
	"cmp"
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// EraseMessage is the port's EraseOutboxMessage. It deletes what retention would, so every release can work with what is left, and
// retention deletes a reserved owner that has become empty. A message with a receipt has no place in the order of its key, and no
// lease covers it. So neither the other messages nor a relay that holds the owner are affected.
func EraseMessage(ctx context.Context, db driver.Driver, owner, id string, act audit.Act) (found bool, err error) {
	if err := cmp.Or(durable.CheckOwner(owner), countersign.CheckIdentity("id", id), act.Check()); err != nil {
		return false, err
	}
	// Records of the ledger can wait for the receipt, and must get its outcome first.
	if err := ledger.SaveHandoffOutcomes(ctx, db, owner); err != nil {
		return false, err
	}
	err = txn.Run(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		found = false
		locked := table.Find(schema.LockOwner, schema.OwnerRow{ID: owner})
		if err := tx.Read(ctx, &locked.Read); err != nil || locked.Found.Len() == 0 {
			return err
		}
		effects := table.Find(schema.EffectByID, schema.EffectRow{Owner: locked.Row(0).Key, Effect: durable.Effect{ID: id}})
		leases := table.Find(relayLeaseOf, schema.RelayLeaseRow{Owner: locked.Row(0).Key})
		if err := tx.Read(ctx, &effects.Read, &leases.Read); err != nil || effects.Found.Len() == 0 {
			return err
		}
		found = true
		message := effects.Row(0)
		if message.ReceiptID == "" {
			return &durable.PendingEffectsError{Owner: owner, EffectID: id}
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		var lease schema.RelayLeaseRow
		for row := range leases.Each {
			lease = row
		}
		deletion := newMessageDeletion()
		deletion.add(message, lease)
		return tx.Write(ctx, append(deletion.writes(), acts.Record(now, act.Operator, act.Reason, act.Action, act.Subject))...)
	}, unknownErasure)
	return found, err
}

// A messageDeletion has the writes that delete messages which have receipts.
type messageDeletion struct {
	cleared  *table.Write[schema.RelayLeaseRow]
	marks    *table.Write[schema.MarkRow]
	effects  *table.Write[schema.EffectRow]
	receipts *table.Write[schema.ReceiptRow]
	parked   *table.Write[schema.ParkedRow]
}

func newMessageDeletion() messageDeletion {
	return messageDeletion{
		cleared:  table.Put(schema.RelayLeaseTable),
		marks:    table.Delete(schema.MarkTable),
		effects:  table.Delete(schema.OutboxTable),
		receipts: table.Delete(schema.ReceiptTable),
		parked:   table.Delete(schema.ParkedTable),
	}
}

// add adds a message. lease is that of its owner, or the zero value.
func (d messageDeletion) add(message schema.EffectRow, lease schema.RelayLeaseRow) {
	if lease.EffectID == message.ID && lease.LastError != "" { // it stays until the key's next message is claimed
		lease.LastError = ""
		d.cleared.Add(lease)
	}
	if !message.NotBefore.IsZero() { // that of a cancelled timer stays until its time
		d.marks.Add(schema.MarkRow{Kind: message.Kind, At: message.NotBefore.UnixMicro(), Owner: message.Owner, Effect: message.ID})
	}
	d.effects.Add(message)
	d.receipts.Add(schema.ReceiptRow{Owner: message.Owner, Receipt: durable.Receipt{ID: message.ReceiptID}})
	d.parked.Add(schema.ParkedRow{Owner: message.Owner, Effect: message.ID})
}

func (d messageDeletion) writes() []driver.Write {
	return []driver.Write{d.cleared.Write, d.marks.Write, d.effects.Write, d.receipts.Write, d.parked.Write}
}
