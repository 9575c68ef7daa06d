package ledger

import (
	"sync"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A Cache has the records that were written last, by their text. Most are read again soon, and decoding takes long.
type Cache struct {
	mu      sync.Mutex
	records map[string]ack.Record

	leases clockjump.Leases // has its own lock
}

const cachedRecords = 1_000

func (c *Cache) add(row schema.EvidenceRow, r ack.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.records == nil || len(c.records) >= cachedRecords {
		c.records = map[string]ack.Record{}
	}
	c.records[row.Key+"\n"+row.Record] = r
}

// record returns the record of a row.
func (c *Cache) record(row schema.EvidenceRow, now time.Time) (ack.Record, error) {
	c.mu.Lock()
	r, known := c.records[row.Key+"\n"+row.Record]
	c.mu.Unlock()
	if !known {
		return row.Decode(now)
	}
	r.AsOf = now
	return r, nil
}
