package main

import (
	"context"
	"errors"
	"log"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

var invoice = occurrence.Define[string]("invoice", occurrence.JobOptions{})

// A tenant has a schema, a store and a worker.
type tenant struct {
	db       *postgres.Store
	invoices string // its table, with the schema
	stop     context.CancelFunc
	working  sync.WaitGroup
}

// openTenant creates what is missing of the schema, and starts the worker.
func openTenant(ctx context.Context, pool *pgxpool.Pool, schema string) (*tenant, error) {
	options := &postgres.Options{Schema: schema, BusyTimeout: time.Minute} // all tenants wait for one pool
	if err := postgres.Migrate(ctx, pool, options); err != nil {
		return nil, err
	}
	invoices := pgx.Identifier{schema, "invoices"}.Sanitize()
	if _, err := pool.Exec(ctx, "CREATE TABLE IF NOT EXISTS "+invoices+" (order_id text NOT NULL)"); err != nil {
		return nil, err
	}
	db, err := postgres.New(ctx, pool, options)
	if err != nil {
		return nil, err
	}
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Concurrency: 2})
	occurrence.HandleTx(invoice, worker, db, func(ctx context.Context, tx *postgres.Tx, order string, _ occurrence.Claimed) error {
		_, err := tx.PGX.Exec(ctx, "INSERT INTO "+invoices+" VALUES ($1)", order)
		return err
	})
	running, stop := context.WithCancel(context.WithoutCancel(ctx)) // the worker outlives this call
	t := &tenant{db: db, invoices: invoices, stop: stop}
	t.working.Go(func() {
		if err := worker.Run(running); !errors.Is(err, context.Canceled) {
			log.Println(schema, err)
		}
	})
	return t, nil
}

// close leaves the pool and the other tenants as they are.
func (t *tenant) close() error {
	t.stop()
	t.working.Wait()
	return t.db.Close()
}

// placeOrder records the job for an order once. Other tenants can use the same id.
func (t *tenant) placeOrder(ctx context.Context, id string) error {
	_, err := once.Do(ctx, t.db, once.Message{Handler: "place-order", ID: id, PublishedNow: true}, func(ctx context.Context, tx *postgres.Tx) (string, error) {
		_, err := invoice.Record(ctx, tx, id, nil)
		return id, err
	})
	return err
}

// awaitInvoices returns the number of invoices as soon as there is one.
func (t *tenant) awaitInvoices(ctx context.Context) (n int, _ error) {
	for {
		err := t.db.Pool().QueryRow(ctx, "SELECT count(*) FROM "+t.invoices).Scan(&n)
		if err != nil || n > 0 {
			return n, err
		}
		time.Sleep(10 * time.Millisecond)
	}
}
