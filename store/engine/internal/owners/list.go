package owners

import (
	"cmp"
	"context"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var messagesAfter = table.NewQuery(schema.InboxTable, "owner_key", "inbox_id")

// ListMessages implements [durable.Operations].
func (o *Owners) ListMessages(ctx context.Context, req durable.ListMessages) ([]durable.HandledMessage, error) {
	if err := o.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	var page *table.Read[schema.InboxRow]
	if _, err := o.view(ctx, req.Owner, func(key int64, _ durable.Mode) []*driver.Read {
		page = table.Find(messagesAfter, schema.InboxRow{Owner: key, InboxRecord: durable.InboxRecord{ID: req.After}})
		page.Limit = cmp.Or(req.Limit, durable.DefaultPageLimit)
		return []*driver.Read{&page.Read}
	}); err != nil {
		return nil, err
	}
	all := []durable.HandledMessage{}
	for row := range page.Each {
		all = append(all, durable.HandledMessage{InboxRecord: row.Record(), At: row.CommittedAt})
	}
	return all, nil
}
