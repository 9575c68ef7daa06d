package ledger

import (
	"sync"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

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
