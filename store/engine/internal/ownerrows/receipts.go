package ownerrows

import (
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var receiveEffect = table.Setting(&schema.OutboxTable.Table, "phase accepted_at receipt_id")

// Receipts are the writes that end effects.
type Receipts struct {
	ended  *table.Write[schema.EffectRow]
	rows   *table.Write[schema.ReceiptRow]
	timers *table.Write[schema.TimerRow]
	last   *ownReceipt // most messages of a settlement share it
}

type ownReceipt struct {
	id      string
	outcome durable.Outcome
	at      time.Time
}

// NewReceipts returns empty writes.
func NewReceipts() Receipts {
	return Receipts{
		table.Update(schema.OutboxTable, receiveEffect), table.Insert(schema.ReceiptTable), table.Delete(schema.TimerTable), new(ownReceipt),
	}
}

// Grow makes room for n more effects.
func (w Receipts) Grow(n int) { table.Grow(&w.ended.Write, n) }

// Add records the receipt of a stored effect. A sent message notes it in its own row, unless the application has given
// the receipt an id or a payload.
func (w Receipts) Add(owner *schema.OwnerRow, e durable.Effect, receipt durable.Receipt, now time.Time) {
	ended := schema.EffectRow{Owner: owner.Key, Effect: e, ReceiptID: receipt.ID}
	if owner.IsReserved() && receipt.ID == e.ID && receipt.Payload.Equal(schema.EmptyPayload()) {
		if w.last.outcome != receipt.Outcome || !w.last.at.Equal(now) {
			*w.last = ownReceipt{schema.OwnReceiptID(receipt.Outcome, now), receipt.Outcome, now}
		}
		ended.ReceiptID = w.last.id
	} else {
		w.rows.Add(schema.ReceiptRow{Owner: owner.Key, Receipt: receipt, CommittedAt: now})
	}
	w.ended.Add(ended)
	if !e.NotBefore.IsZero() {
		w.timers.Add(schema.TimerOf(owner.Key, e))
	}
}

// Writes returns them for the driver.
func (w Receipts) Writes() []driver.Write {
	return []driver.Write{w.ended.Write, w.rows.Write, w.timers.Write}
}
