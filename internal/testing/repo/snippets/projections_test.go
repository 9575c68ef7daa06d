package snippets_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"testing"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type StockEvent struct {
	Type, Item string
	Left       int
}

func stock(_ string, r durable.Record) (*proof.Fact, error) { // the first argument is the owner
	var e StockEvent
	if err := json.Unmarshal(r.Payload.Bytes, &e); err != nil {
		return nil, err
	}
	switch e.Type {
	case "item-added":
		return &proof.Fact{Type: proof.Create, EntityID: e.Item, Value: strconv.Itoa(e.Left)}, nil
	case "item-sold":
		return &proof.Fact{Type: proof.Amend, EntityID: e.Item, Value: strconv.Itoa(e.Left)}, nil
	case "item-dropped":
		return &proof.Fact{Type: proof.Retract, EntityID: e.Item}, nil
	}
	return nil, nil // the event changes nothing here
}

func addStockProjection(service *app.Service, db projection.Backend) {
	service.Add(projection.New(db, "stock", stock, projection.Options{IDPrefix: "shelf-"}).Run)
}

func TestProjectionsEntities(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	commit := newCommit("shelf-1", `{"Type":"item-added","Item":"cup","Left":12}`, `{"Type":"item-sold","Item":"cup","Left":11}`, `{}`)
	ctx := newContextUntil(t, func(ctx context.Context) error {
		done, err := db.CommitOwner(ctx, commit)
		if err != nil {
			return err
		}
		return projection.Wait(ctx, db, "stock", "shelf-1", done.Through)
	})

	service := app.New(db, app.Options{})
	addStockProjection(service, db)
	require.NoError(t, service.Run(ctx))

	ctx = t.Context()
	shelf, err := projection.Read(ctx, db, "stock", "shelf-1") // shelf.Entries and shelf.Through
	require.NoError(t, err)
	assert.Equal(t, []proof.Entry{{EntityID: "cup", Value: "11"}}, shelf.Entries)

	var shown []string
	show := func(report proof.Report, err error) {
		require.NoError(t, err)
		shown = append(shown, fmt.Sprintf("%s is %s", report.Owner, report.Health))
	}
	report, err := projection.Reconcile(ctx, db, "stock", stock, "shelf-1") // one owner
	show(report, err)

	for report, err := range projection.ReconcileAll(ctx, db, "stock", stock) {
		show(report, err)
	}
	assert.Equal(t, []string{"shelf-1 is healthy", "shelf-1 is healthy"}, shown)
}

const salesTable = "CREATE TABLE sales (owner TEXT, cents INTEGER)"

func addSalesProjection(service *app.Service, db projection.TxBackend[*sqlite.Tx]) *projection.Projection {
	sales := projection.NewTx(db, "sales", func(ctx context.Context, tx *sqlite.Tx, owner string, records []durable.Record) error {
		if len(records) == 0 { // the owner was erased
			_, err := tx.SQL.ExecContext(ctx, "DELETE FROM sales WHERE owner = ?", owner)
			return err
		}
		for _, r := range records {
			event, err := orderMachine.Decode(owner, r) // also converts events of older versions
			if err != nil {
				return err
			}
			if paid, ok := event.(Paid); ok {
				if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO sales (owner, cents) VALUES (?, ?)", owner, paid.Cents); err != nil {
					return err
				}
			}
		}
		return nil
	}, projection.Options{IDPrefix: orderMachine.IDPrefix}) // only orders
	service.Add(sales.Run)
	return sales
}

func TestProjectionsOwnTables(t *testing.T) {
	db := openShop(t, salesTable)
	ctx := newContextUntil(t, func(ctx context.Context) error {
		res, err := newOrderHost(db).Handle(ctx, durable.Grant{Owner: "order-42"}, durable.Inbox{ID: "message-1", PublishedNow: true}, Pay{Cents: 1999})
		if err != nil {
			return err
		}
		return projection.Wait(ctx, db, "sales", "order-42", res.Through)
	})
	service := app.New(db, app.Options{})
	sales := addSalesProjection(service, db)
	require.NoError(t, service.Run(ctx))
	assert.Equal(t, 1999, queryNumber(t, db.DB(), "SELECT sum(cents) FROM sales"))

	_, err := db.EraseOwner(t.Context(), durable.EndOwner{Owner: "order-42", Operator: "ann"})
	require.NoError(t, err)
	require.NoError(t, sales.CatchUp(t.Context()))
	assert.Zero(t, queryNumber(t, db.DB(), "SELECT count(*) FROM sales"))
}

func TestProjectionsFeed(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	var next uint64
	var refreshed []string
	refresh := func(owner string, position uint64) {
		refreshed = append(refreshed, fmt.Sprint(owner, " at ", position))
	}
	readFeed := func() error {
		for m, err := range projection.Moves(ctx, db, next) {
			if err != nil {
				return err
			}
			refresh(m.Owner, m.Position)
			next = m.Number + 1
		}
		return nil
	}
	for _, owner := range []string{"shelf-1", "shelf-2"} {
		_, err := db.CommitOwner(ctx, newCommit(owner, "{}"))
		require.NoError(t, err)
		require.NoError(t, readFeed())
	}
	assert.Equal(t, []string{"shelf-1 at 1", "shelf-2 at 1"}, refreshed)
}
