package verify

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/store/engine/internal/prune"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// readTimes reads what the marks of pruning are compared with.
func (v *verifier) readTimes(ctx context.Context) error {
	lowered, err := txn.ReadProperty(ctx, v.db, schema.PropertyByName, prune.LoweredProperty)
	if err != nil {
		return err
	}
	v.loweredFrom, _ = time.Parse(time.RFC3339Nano, lowered) // zero if there is none
	v.now, err = v.db.Now(ctx)
	return err
}

// pruneMark verifies the time up to which the records of a handler, an owner or a scope were pruned.
func (v *verifier) pruneMark(key int64, record string, through time.Time) {
	if clockjump.IsAhead(through, v.now) {
		v.wrong(key, "pruned_in_future", record, "its records count as pruned until %s, so new messages are refused: "+
			"check the database's clock, and run countersign repair-retention", through.UTC().Format(time.RFC3339))
	}
}
