package peer

// This file is also compiled inside releases, so it uses only what those have.

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
)

// ProjectedRows stands for a user's table: see [WriteRows].
var ProjectedRows = eventlog.Log(countersign.Namespace{EventStore: EventStore, Name: "projected"})

// WriteRows appends an event with the position of each record, or with position 0 for an erased owner.
func WriteRows(ctx context.Context, tx eventlog.Store, owner string, records []durable.Record) error {
	if len(records) == 0 {
		records = []durable.Record{{}}
	}
	req := eventlog.AppendEvents{Sequence: ProjectedRows}
	for _, r := range records {
		content := fmt.Appendf(nil, `{"position":%d}`, r.Position)
		req.Events = append(req.Events, eventlog.Event{Type: "done", Source: owner, Content: content})
	}
	_, err := tx.AppendEvents(ctx, req)
	return err
}

// EntityOf creates an entity for each record.
func EntityOf(_ string, r durable.Record) (*proof.Fact, error) {
	return &proof.Fact{Type: proof.Create, EntityID: fmt.Sprint(r.Position)}, nil
}
