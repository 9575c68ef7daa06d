package projections

import (
	"context"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var unlistedOwners = table.NewQuery(schema.OwnerTable, "moved", "", table.Show("owner_id"))

// ReadUnlistedOwners returns the owners whose latest commit has no number in the feed yet. It has no limit, so call it
// right after a read of the feed, which numbers all owners that are not locked.
func ReadUnlistedOwners(ctx context.Context, db driver.Reader) ([]string, error) {
	moved := table.Find(unlistedOwners, schema.OwnerRow{Moved: 1})
	if err := db.Read(ctx, &moved.Read); err != nil {
		return nil, err
	}
	var ids []string
	for owner := range moved.Each {
		ids = append(ids, owner.ID)
	}
	return ids, nil
}
