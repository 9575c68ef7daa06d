package ownerrows

import (
	"context"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// View reads an owner's row, and in the same state of the database what belongs to its key. It caches the row, so that
// the commit of a command needs no read of its own, even if another process has changed the owner before.
func View(ctx context.Context, db driver.Reader, rows *txn.RowCache, owner string, belonging func(key int64) []*driver.Read) (durable.Head, error) {
	cached := txn.Recall(rows, schema.LockOwner, schema.OwnerRow{ID: owner})
	for {
		key, known := cached.Key()
		root := table.Find(schema.OwnerByID, schema.OwnerRow{ID: owner})
		reads := []*driver.Read{&root.Read}
		if known {
			reads = append(reads, belonging(key)...)
		}
		if err := db.Read(ctx, reads...); err != nil {
			return durable.Head{}, err
		}
		found := root.Rows()
		if len(found) == 0 {
			return durable.Head{}, &durable.UnknownOwnerError{Owner: owner}
		}
		cached = cached.Refresh(root.Found.Row(0))
		if known && found[0].Key == key {
			if found[0].Closed == schema.OwnerErased {
				hideErased(reads[1:])
			}
			return found[0].Head()
		}
	}
}

// hideErased removes what reads have found of an erased owner, whose erasure may be unfinished.
func hideErased(reads []*driver.Read) {
	for _, r := range reads {
		if r.Table != &schema.ClosingTable.Table {
			r.Found.Values = nil
		}
	}
}
