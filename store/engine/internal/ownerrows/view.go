package ownerrows

import (
	"context"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// View reads an owner's row, and in the same state of the database what belongs to its key.
func View(ctx context.Context, db driver.Reader, rows *txn.RowCache, owner string, belonging func(key int64) []*driver.Read) (durable.Head, error) {
	key, known := txn.RecallKey(rows, schema.LockOwner, schema.OwnerRow{ID: owner})
	for {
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
		if known && found[0].Key == key {
			if found[0].Closed == schema.OwnerErased {
				hideErased(reads[1:])
			}
			return found[0].Head()
		}
		txn.Remember(rows, root)
		key = found[0].Key
		known = true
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
