package ownerrows

import (
	"context"
	"iter"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// LockIfFree locks an owner by its key. It finds nothing if another transaction holds the row.
var LockIfFree = table.NewQuery(schema.OwnerTable, "owner_key", "", table.Locked, table.SkipLocked)

// LockFree locks the owners with these keys, except for those that a transaction holds: they are left for the next pass.
func LockFree(ctx context.Context, tx driver.Tx, keys iter.Seq[int64]) (map[int64]schema.OwnerRow, error) {
	read := table.Find(LockIfFree)
	asked := map[int64]bool{}
	for key := range keys {
		if !asked[key] {
			asked[key] = true
			read.Add(schema.OwnerRow{Key: key})
		}
	}
	if err := tx.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	owners := map[int64]schema.OwnerRow{}
	for row := range read.Each {
		owners[row.Key] = row
	}
	return owners, nil
}
