package ledger

import (
	"context"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	evidenceOf       = table.NewQuery(schema.EvidenceTable, "message_key", "", table.Confirmed)
	lockEvidence     = table.With(evidenceOf, table.Locked)
	peekEvidence     = table.With(evidenceOf) // neither locks nor waits for a standby
	evidenceAfter    = table.NewQuery(schema.EvidenceTable, "", "message_key")
	evidenceByExpiry = table.NewQuery(schema.EvidenceTable, "", "expires_at message_key")
	refusedByExpiry  = table.NewQuery(schema.RefusedTable, "", "expires_at message_key delivery")
)

// Ledger implements [ack.Ledger] and [ack.Operations]. A nil *Ledger behaves like a closed store.
type Ledger struct {
	db         driver.Driver
	batcher    txn.Executor
	settlement *countersign.Settlement // of a transaction, or nil
	handle     *txn.Handle
	awaited    atomic.Pointer[AwaitedHandoffs] // what the latest pass of retention has found
}

// New returns the ledger of a handle.
func New(h *txn.Handle, cache *Cache) *Ledger {
	return &Ledger{
		db:         h.DB,
		batcher:    txn.NewBatcher(h, executeLedger(h, cache)),
		settlement: h.Settlement,
		handle:     h,
	}
}

func (l *Ledger) check(ctx context.Context, err error) error {
	return txn.CheckCall(ctx, l == nil, err)
}
