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
		cleared := table.Put(schema.RelayLeaseTable)
		for lease := range leases.Each {
			if lease.EffectID == id && lease.LastError != "" { // it stays until the key's next message is claimed
				lease.LastError = ""
				cleared.Add(lease)
			}
		}
		marks := table.Delete(schema.MarkTable)
		if !message.NotBefore.IsZero() { // that of a cancelled timer stays until its time
			marks.Add(schema.MarkRow{Kind: message.Kind, At: message.NotBefore.UnixMicro(), Owner: message.Owner, Effect: id})
		}
		return tx.Write(ctx,
			cleared.Write,
			marks.Write,
			table.Delete(schema.OutboxTable, message).Write,
			table.Delete(schema.ReceiptTable, schema.ReceiptRow{Owner: message.Owner, Receipt: durable.Receipt{ID: message.ReceiptID}}).Write,
			table.Delete(schema.ParkedTable, schema.ParkedRow{Owner: message.Owner, Effect: id}).Write,
			acts.Record(now, act.Operator, act.Reason, act.Action, act.Subject))
	}, func(err error) error { return &audit.UnknownOutcomeError{Err: err} })
	return found, err
}
