package flows

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
)

// A store can have signals of release 1d212f7b, which have no entry in the inbox. An oldDriver stores signals in that way.
type oldDriver struct{ driver.Driver }

func (d oldDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, oldTx{tx}) })
}

type oldTx struct{ driver.Tx }

func (tx oldTx) Write(ctx context.Context, writes ...driver.Write) error {
	var kept []driver.Write
	for _, write := range writes {
		if write.Len() > 0 && write.Table.Name == "effect_receipts" {
			write = withoutInbox(write)
		}
		kept = append(kept, write)
	}
	return tx.Tx.Write(ctx, kept...)
}

func withoutInbox(write driver.Write) driver.Write {
	column := slices.IndexFunc(write.Table.Columns, func(c driver.Column) bool { return c.Name == "effect" })
	kept := driver.Write{Change: write.Change, Rows: driver.Rows{Width: write.Width}}
	for i := range write.Len() {
		effect, _ := write.Row(i)[column].(string)
		if kind, _, _ := jobstep.Parse(effect); kind != jobstep.FlowInbox {
			copy(kept.Add(), write.Row(i))
		}
	}
	return kept
}

func (w *world) asOldSender(send func(context.Context, occurrence.Queue) error) error {
	w.show("the next signal gets no entry in the inbox")
	db := oldDriver{engine.DriverOf(w.db.Store)}
	return send(w.ctx, engine.New(db, engine.Options{BusyTimeout: time.Hour}))
}
