package outbox

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// EraseMessage is the port's EraseOutboxMessage. It deletes what retention would, and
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
		_, messages, err := lockMessages(ctx, tx, []inspect.EffectRef{{Owner: owner, ID: id}})
		if found = len(messages) > 0; err != nil || !found {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		return deleteLocked(ctx, tx, messages, acts.Record(now, act.Operator, act.Reason, act.Action, act.Subject))
	}, unknownErasure)
	return found, err
}

var setLastError = table.Setting(&schema.OwnerTable.Table, "last_error")

// deleteLocked deletes messages, or refuses if one is pending.
func deleteLocked(ctx context.Context, tx driver.Tx, messages []lockedMessage, others ...driver.Write) error {
	deletion := NewDeletion()
	cleared := table.Update(schema.OwnerTable, setLastError)
	for _, m := range messages {
		if m.ReceiptID == "" {
			return &durable.PendingEffectsError{Owner: m.owner.ID, EffectID: m.ID}
		}
		deletion.Add(m.EffectRow)
		if lease := m.owner.Lease; lease.EffectID == m.ID && lease.LastError != "" { // it would stay until the next claim
			cleared.Add(schema.OwnerRow{Key: m.Owner})
		}
	}
	return tx.Write(ctx, slices.Concat(deletion.Writes(), others, []driver.Write{cleared.Write})...)
}

// A Deletion has the writes that delete effects which have receipts.
type Deletion struct {
	effects  *table.Write[schema.EffectRow]
	receipts *table.Write[schema.ReceiptRow]
	parked   *table.Write[schema.ParkedRow]
}

// NewDeletion returns an empty one.
func NewDeletion() Deletion {
	return Deletion{table.Delete(schema.OutboxTable), table.Delete(schema.ReceiptTable), table.Delete(schema.ParkedTable)}
}

// Add adds an effect.
func (d Deletion) Add(e schema.EffectRow) {
	d.effects.Add(e)
	d.parked.Add(schema.ParkedRow{Owner: e.Owner, Effect: e.ID})
	if _, isOwn := e.OwnReceipt(); !isOwn {
		d.receipts.Add(schema.ReceiptRow{Owner: e.Owner, Receipt: durable.Receipt{ID: e.ReceiptID}})
	}
}

// Writes returns them for the driver.
func (d Deletion) Writes() []driver.Write {
	return []driver.Write{d.effects.Write, d.receipts.Write, d.parked.Write}
}
