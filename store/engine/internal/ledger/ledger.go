package ledger

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/clockjump"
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

// A Cache has the records that were written last, by their keys. Most are read again soon, and decoding takes long.
type Cache struct {
	mu      sync.Mutex
	records map[string]cachedRecord

	leases clockjump.Leases // has its own lock
}

// A cachedRecord counts only for a row that has its text.
type cachedRecord struct {
	text   string
	record ack.Record
}

const cachedRecords = 1_000

func (c *Cache) add(row schema.EvidenceRow, r ack.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.records == nil || len(c.records) >= cachedRecords {
		c.records = map[string]cachedRecord{}
	}
	c.records[row.Key] = cachedRecord{row.Record, r}
}

// record returns the record of a row.
func (c *Cache) record(row schema.EvidenceRow, now time.Time) (ack.Record, error) {
	c.mu.Lock()
	cached, known := c.records[row.Key]
	c.mu.Unlock()
	if !known || cached.text != row.Record {
		return row.Decode(now)
	}
	cached.record.AsOf = now
	return cached.record, nil
}
