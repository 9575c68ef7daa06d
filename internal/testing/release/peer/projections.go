package peer

// This file is also compiled inside the newest release, so it uses only what that has.

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
)

// Project lets both projections catch up. It needs [Prepare].
const Project Verb = "project"

// The names of the projections of [Project].
const (
	RowsProjection     = "rows"     // writes [ProjectedRows]
	EntitiesProjection = "entities" // keeps the facts of [EntityOf]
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

func (w Worker) project(ctx context.Context) error {
	if err := projection.New(w.DB, EntitiesProjection, EntityOf, projection.Options{}).CatchUp(ctx); err != nil {
		return err
	}
	switch db := w.DB.(type) {
	case *sqlite.Store:
		return projectRows(ctx, db)
	case *postgres.Store:
		return projectRows(ctx, db)
	default:
		return projectRows(ctx, db.(*mongo.Store))
	}
}

func projectRows[T store.Backend](ctx context.Context, db projection.TxBackend[T]) error {
	apply := func(ctx context.Context, tx T, owner string, records []durable.Record) error {
		return WriteRows(ctx, tx, owner, records)
	}
	return projection.NewTx(db, RowsProjection, apply, projection.Options{Concurrency: 1}).CatchUp(ctx)
}
