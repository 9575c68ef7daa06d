package prune

import (
	"context"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	inboxAfter = table.NewQuery(schema.InboxTable, "", "owner_key inbox_id", table.Show("owner_key inbox_id published_at committed_at"))
	inboxAge   = table.With(schema.InboxByID, table.Show("owner_key inbox_id published_at committed_at"))
	pruneOwner = table.Setting(&schema.OwnerTable.Table, "pruned_through")
)

func (p *pruning) inbox(ctx context.Context) (end bool, err error) {
	if p.policy.Inbox == 0 {
		return true, nil
	}
	cut := p.cut(p.policy.Inbox)
	isOld := expiry{cut}.coversInboxRecord
	old, last, end, err := findOld(ctx, p.db, inboxAfter, schema.InboxRow{Owner: p.next.Key, InboxRecord: durable.InboxRecord{ID: p.next.Name}}, isOld)
	p.next.Key = last.Owner
	p.next.Name = last.ID
	if err != nil || len(old) == 0 {
		return end, err
	}
	var after []txn.CachedRow
	err = p.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		owners, err := ownerrows.LockFree(ctx, tx, func(yield func(int64) bool) {
			for _, row := range old {
				yield(row.Owner)
			}
		})
		if err != nil {
			return err
		}
		found := table.Find(inboxAge, old...)
		if err := tx.Read(ctx, &found.Read); err != nil {
			return err
		}
		gone := table.Delete(schema.InboxTable)
		moved := table.Update(schema.OwnerTable, pruneOwner)
		whole := table.Put(schema.OwnerTable)
		for row := range found.Each {
			owner, locked := owners[row.Owner]
			if !locked || !isOld(row) {
				continue
			}
			gone.Add(row)
			if owner.PrunedThrough.Before(cut) {
				owner.PrunedThrough = cut
				owners[row.Owner] = owner
				moved.Add(owner)
				whole.Add(owner)
			}
		}
		after = nil
		for i := range whole.Rows.Len() {
			after = append(after, txn.CachedRow{Query: &schema.LockOwner.Query, Row: whole.Rows.Row(i)})
		}
		p.pruned.Inbox = gone.Rows.Len()
		return tx.Write(ctx, gone.Write, moved.Write)
	})
	if err == nil {
		p.rows.Keep(after...) // otherwise the next commit of each owner would first fail with the old row
	}
	return end, err
}
