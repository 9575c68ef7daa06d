package snippets_test

import (
	"context"
	"database/sql"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5"
)

// A batchSender runs pgx batches in a transaction of database/sql. Only SendBatch can be called.
type batchSender struct {
	pgx.Tx
	target *sql.Tx
}

func (s batchSender) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	for _, query := range batch.QueuedQueries {
		if _, err := s.target.ExecContext(ctx, query.SQL, query.Arguments...); err != nil {
			return batchOutcome{err: err}
		}
	}
	return batchOutcome{}
}

type batchOutcome struct {
	pgx.BatchResults
	err error
}

func (o batchOutcome) Close() error { return o.err }

type pageFunc[Tx, Item any] = func(context.Context, Tx, []Item) error

// adaptToSQLite lets a page function for Postgres run on SQLite, where the harness fails commits and restores backups.
func adaptToSQLite[Item any](handle pageFunc[*postgres.Tx, Item]) pageFunc[*sqlite.Tx, Item] {
	return func(ctx context.Context, tx *sqlite.Tx, page []Item) error {
		return handle(ctx, &postgres.Tx{PGX: batchSender{target: tx.SQL}}, page)
	}
}

// invoiceMessage appends an order's invoice to the log once.
func invoiceMessage(order string, cents int) recipe.Message {
	return func(ctx context.Context, p *recipe.Process, _ time.Time) error {
		event := eventlog.Event{Type: "invoice-created", Source: order, Content: fmt.Appendf(nil, `{"Cents":%d}`, cents)}
		events := eventlog.AppendEvents{Sequence: eventlog.Log(europe), Events: []eventlog.Event{event}}
		_, err := receipt.Append(ctx, p.DB, receipt.AppendWithReceipt{AppendEvents: events, Occurrence: order, Effect: "invoice"})
		return err
	}
}

func TestRecipeObserverInPages(t *testing.T) {
	newObserver := func(p *recipe.Process) (*eventlog.Observer, error) {
		options := eventlog.ObserverOptions{Name: "revenue-2", Sequence: eventlog.Log(europe)}
		if db, isPostgres := p.Native.(*postgres.Store); isPostgres {
			return eventlog.NewTxPageObserver(db, addRevenue, options)
		}
		return eventlog.NewTxPageObserver(p.Native.(*sqlite.Store), adaptToSQLite(addRevenue), options)
	}
	recipe.Recipe{
		Tables: "CREATE TABLE revenue_2 (source TEXT, cents INTEGER)",
		Deploy: func(p *recipe.Process) error {
			observer, err := newObserver(p)
			if err != nil {
				return err
			}
			p.CatchUp = observer.CatchUp
			return registerOrderEvents(p)
		},
		Steps: []recipe.Step{recipe.At(0, invoiceMessage("a", 100), invoiceMessage("b", 5))},
		Rows:  "SELECT source || ' brings ' || cents FROM revenue_2",
		Want:  []string{"a brings 100", "b brings 5"},
	}.Check(t)
}

func TestRecipeProjectionInPages(t *testing.T) {
	newProjection := func(p *recipe.Process) *projection.Projection {
		if db, isPostgres := p.Native.(*postgres.Store); isPostgres {
			return addSalesPages(p.Service, db)
		}
		options := projection.Options{IDPrefix: orderMachine.IDPrefix}
		return projection.NewTxPages(p.Native.(*sqlite.Store), "sales-2", adaptToSQLite(addSales), options)
	}
	pay := func(owner string, cents int) recipe.Message {
		return func(ctx context.Context, p *recipe.Process, _ time.Time) error {
			_, err := newOrderHost(p.DB).Handle(ctx, durable.Grant{Owner: owner}, durable.Inbox{ID: "pay"}, Pay{Cents: cents})
			return err
		}
	}
	recipe.Recipe{
		Tables: "CREATE TABLE sales_2 (owner TEXT, cents INTEGER)",
		Deploy: func(p *recipe.Process) error {
			p.CatchUp = newProjection(p).CatchUp
			return nil
		},
		Steps: []recipe.Step{recipe.At(0, pay("order-1", 100), pay("order-2", 5))},
		Rows:  "SELECT owner || ' brings ' || cents FROM sales_2",
		Want:  []string{"order-1 brings 100", "order-2 brings 5"},
	}.Check(t)
}
