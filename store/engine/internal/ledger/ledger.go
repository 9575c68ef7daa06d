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
	evidenceOf   = table.NewQuery(schema.EvidenceTable, "message_key", "", table.Confirmed)
	lockEvidence = table.With(evidenceOf, table.Locked)
	// peekEvidence reads a message's processing record without locking it, and without waiting for replication.
	peekEvidence     = table.With(evidenceOf)
	evidenceAfter    = table.NewQuery(schema.EvidenceTable, "", "message_key")
	evidenceByExpiry = table.NewQuery(schema.EvidenceTable, "", "expires_at message_key")
	refusedByExpiry  = table.NewQuery(schema.RefusedTable, "", "expires_at message_key delivery")
)

// Ledger stores how far each consumed message has been processed, so that a consumer knows when to acknowledge it. It
// implements [ack.Ledger] and [ack.Operations]. A nil *Ledger behaves like a closed store.
type Ledger struct {
	db         driver.Driver
	batcher    txn.Executor
	settlement *countersign.Settlement // tells whether the user's transaction has committed; nil if there is none
	handle     *txn.Handle
	// awaited caches the outbox messages whose outcome is still needed to finish processing an incoming message. The
	// clean-up of old records builds and uses this cache.
	awaited atomic.Pointer[AwaitedHandoffs]
}

// New returns the [Ledger], which tracks the processing of consumed messages, for the store or transaction that h
// stands for.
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

// A Cache holds recently written message processing records in decoded form, by message key. Most records are read
// again soon, and decoding is slow.
type Cache struct {
	mu      sync.Mutex
	records map[string]cachedRecord

	// leases lets a consumer's lease on a message expire on time even if the database's clock has jumped back. After
	// such a jump, the stored end of the lease is too late. The field has its own lock, so mu does not guard it.
	leases clockjump.Leases
}

// A cachedRecord is a decoded record with its encoded text. It is valid only while the stored row has the same text.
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

// record returns the decoded form of the message processing record in row, from the cache if the row is unchanged.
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
