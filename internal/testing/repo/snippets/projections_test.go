package snippets_test

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func summaryFact(owner string, r durable.Record) (*proof.Fact, error) {
	event, err := orderMachine.Decode(owner, r) // the stored bytes depend on the codec, so don't unmarshal them yourself
	if err != nil {
		return nil, err
	}
	switch e := event.(type) {
	case Added:
		return &proof.Fact{Type: proof.Create, EntityID: "item/" + e.Item}, nil
	case Removed:
		return &proof.Fact{Type: proof.Retract, EntityID: "item/" + e.Item}, nil
	case Paid:
		return &proof.Fact{Type: proof.Create, EntityID: "paid", Value: strconv.Itoa(e.Cents)}, nil
	}
	return nil, nil // the event changes nothing here
}

func addSummaryProjection(service *app.Service, db projection.Backend) {
	service.Follow(projection.New(db, "summary", summaryFact, projection.Options{IDPrefix: orderMachine.IDPrefix}))
}

func TestProjectionsEntities(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	for n, command := range []Command{Add{Item: "cup"}, Add{Item: "mug"}, Remove{Item: "mug"}, Pay{Cents: 500}} {
		inbox := durable.Inbox{ID: strconv.Itoa(n), PublishedNow: true}
		_, err := newOrderHost(db).Handle(t.Context(), durable.Grant{Owner: "order-1"}, inbox, command)
		require.NoError(t, err)
	}
	ctx := newContextUntil(t, func(ctx context.Context) error { return projection.Wait(ctx, db, "summary", "order-1", 4) })
	service := app.New(db, app.Options{})
	addSummaryProjection(service, db)
	require.NoError(t, service.Run(ctx))

	ctx = t.Context()
	summary, err := projection.Read(ctx, db, "summary", "order-1")
	require.NoError(t, err)
	assert.Equal(t, []proof.Entry{{EntityID: "item/cup"}, {EntityID: "paid", Value: "500"}}, summary.Entries)

	var shown []string
	show := func(report proof.Report, err error) {
		require.NoError(t, err)
		shown = append(shown, fmt.Sprintf("%s is %s", report.Owner, report.Health))
	}
	report, err := projection.Reconcile(ctx, db, "summary", summaryFact, "order-1") // one owner
	show(report, err)

	for report, err := range projection.ReconcileAll(ctx, db, "summary", summaryFact) {
		show(report, err)
	}
	assert.Equal(t, []string{"order-1 is healthy", "order-1 is healthy"}, shown)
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
	service.Follow(sales)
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

func addSales(ctx context.Context, tx *postgres.Tx, page []projection.News) error {
	var batch pgx.Batch
	for _, news := range page {
		if len(news.Records) == 0 { // the owner was erased
			batch.Queue("DELETE FROM sales_2 WHERE owner = $1", news.Owner)
		}
		for _, r := range news.Records {
			event, err := orderMachine.Decode(news.Owner, r)
			if err != nil {
				return err
			}
			if paid, ok := event.(Paid); ok {
				batch.Queue("INSERT INTO sales_2 (owner, cents) VALUES ($1, $2)", news.Owner, paid.Cents)
			}
		}
	}
	return tx.PGX.SendBatch(ctx, &batch).Close() // one round trip for the whole page
}

func addSalesPages(service *app.Service, db *postgres.Store) *projection.Projection {
	sales := projection.NewTxPages(db, "sales-2", addSales, projection.Options{IDPrefix: orderMachine.IDPrefix})
	service.Follow(sales)
	return sales
}

func switchSalesReaders(ctx context.Context, db *postgres.Store, sales *projection.Projection) error {
	ctx, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	if err := sales.WaitCaughtUp(ctx); err != nil {
		return err // the readers stay on the old table
	}
	_, err := db.Pool().Exec(ctx, "CREATE OR REPLACE VIEW current_sales AS SELECT owner, cents FROM sales_2")
	return err
}

func TestProjectionsRebuildInPages(t *testing.T) {
	db := postgrestest.New(t, "").Open()
	_, err := db.Pool().Exec(t.Context(), salesTable+`; CREATE TABLE sales_2 (LIKE sales);
		CREATE VIEW current_sales AS SELECT owner, cents FROM sales`)
	require.NoError(t, err)
	sum := func() (cents int) {
		require.NoError(t, db.Pool().QueryRow(t.Context(), "SELECT sum(cents) FROM current_sales").Scan(&cents))
		return cents
	}
	handle := func(owner string, command Command) {
		inbox := durable.Inbox{ID: "message-1", PublishedNow: true}
		_, err := newOrderHost(db).Handle(t.Context(), durable.Grant{Owner: owner}, inbox, command)
		require.NoError(t, err)
	}
	handle("order-1", Pay{Cents: 100})
	handle("order-2", Pay{Cents: 5})
	service := app.New(db, app.Options{})
	sales := addSalesPages(service, db)
	ctx := newContextUntil(t, func(ctx context.Context) error { return switchSalesReaders(ctx, db, sales) })
	require.NoError(t, service.Run(ctx))
	assert.Equal(t, 105, sum())

	handle("order-3", Add{Item: "cup"}) // the batch of its page is empty
	require.NoError(t, sales.CatchUp(t.Context()))
	ctx, _ = newRunContext(t)
	require.NoError(t, sales.WaitCaughtUp(ctx))

	_, err = db.EraseOwner(ctx, durable.EndOwner{Owner: "order-1", Operator: "ann"})
	require.NoError(t, err)
	require.NoError(t, sales.CatchUp(ctx))
	assert.Equal(t, 5, sum())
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
