package inspector

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	ownersAfter  = table.NewQuery(schema.OwnerTable, "", "owner_id")
	historyTimes = table.NewQuery(schema.HistoryTable, "owner_key", "position", table.Show("owner_key position committed_at"))
	snapshotTime = table.NewQuery(schema.SnapshotTable, "owner_key", "", table.Show("owner_key position committed_at"))
)

// afterReservedOwners is greater than the id of each owner of the outbox, which goes on with a lower-case letter.
const afterReservedOwners = reserved.Prefix + "~"

// ListOwners implements [inspect.Reader]. The outbox can have millions of owners. Their ids are adjacent, so one more read skips them.
func (in *inspector) ListOwners(ctx context.Context, req inspect.ListOwners) (heads []durable.Head, err error) {
	if reserved.IsOwner(req.Prefix) {
		return nil, nil
	}
	if req.After == "" && req.Prefix != "" { // a range leaves out the id after which it begins
		heads, err = readOwners(ctx, in, table.Find(schema.OwnerByID, schema.OwnerRow{ID: req.Prefix}), req.Prefix)
		if err != nil || len(heads) == req.Limit {
			return heads, err
		}
	}
	page, err := in.ownersWith(ctx, req.Prefix, max(req.After, req.Prefix), req.Limit-len(heads))
	firstReserved := slices.IndexFunc(page, func(h durable.Head) bool { return reserved.IsOwner(h.Owner) })
	if firstReserved < 0 {
		return append(heads, page...), err
	}
	heads = append(heads, page[:firstReserved]...)
	page, err = in.ownersWith(ctx, req.Prefix, afterReservedOwners, req.Limit-len(heads))
	return append(heads, page...), err
}

// ownersWith returns the first owners after an id, as long as they have the prefix.
func (in *inspector) ownersWith(ctx context.Context, prefix, after string, limit int) ([]durable.Head, error) {
	read := table.Find(ownersAfter, schema.OwnerRow{ID: after})
	read.Limit = limit
	return readOwners(ctx, in, read, prefix)
}

func readOwners(ctx context.Context, in *inspector, read *table.Read[schema.OwnerRow], prefix string) (heads []durable.Head, err error) {
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.Each {
		if !strings.HasPrefix(row.ID, prefix) {
			break
		}
		head, err := row.Head()
		if err != nil {
			return nil, err
		}
		heads = append(heads, head)
	}
	return heads, nil
}

// ReadCommitTimes implements [inspect.Reader].
func (in *inspector) ReadCommitTimes(ctx context.Context, owner string, after uint64, limit int) (map[uint64]time.Time, error) {
	root := table.Find(schema.OwnerByID, schema.OwnerRow{ID: owner})
	if err := in.db.Read(ctx, &root.Read); err != nil || root.Found.Len() == 0 {
		return nil, err
	}
	first := schema.RecordRow{Owner: root.Row(0).Key, Record: durable.Record{Position: after}}
	history := table.Find(historyTimes, first)
	history.Limit = limit
	snapshot := table.Find(snapshotTime, first)
	if err := in.db.Read(ctx, &history.Read, &snapshot.Read); err != nil {
		return nil, err
	}
	times := map[uint64]time.Time{}
	for _, row := range append(history.Rows(), snapshot.Rows()...) {
		times[row.Position] = row.CommittedAt
	}
	return times, nil
}
