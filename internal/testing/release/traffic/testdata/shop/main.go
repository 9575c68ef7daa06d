// Shop is a busy service that is compiled inside a release. Its handlers write a job and an outbox message in either order.
//
// It answers each line of its input when every handler, the worker and the relay have done more work.
// It exits at the first deadlock, and at a handler's first error.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
)

var invoice = occurrence.Define[string]("invoice", occurrence.JobOptions{})

type write = func(context.Context, *postgres.Tx) error

func record(ctx context.Context, tx *postgres.Tx) error {
	_, err := invoice.Record(ctx, tx, "order", nil)
	return err
}

func send(ctx context.Context, tx *postgres.Tx) error {
	return relay.Send(ctx, tx, relay.Message{Kind: "sold", Payload: []byte("order")})
}

func inOrder(first, second write) write {
	return func(ctx context.Context, tx *postgres.Tx) error {
		if err := first(ctx, tx); err != nil {
			return err
		}
		time.Sleep(rand.N(5 * time.Millisecond))
		return second(ctx, tx)
	}
}

// transactions returns the ways to run a handler: in the library's transaction, in one of pgx, and in one of database/sql.
func transactions(ctx context.Context, db *postgres.Store) []func(write) error {
	sqlDB := stdlib.OpenDBFromPool(db.Pool())
	return []func(write) error{
		func(handle write) error {
			message := once.Message{Handler: "sell", ID: fmt.Sprint(rand.Uint64())}
			_, err := once.Do(ctx, db, message, func(ctx context.Context, tx *postgres.Tx) (bool, error) { return true, handle(ctx, tx) })
			return err
		},
		func(handle write) error {
			return pgx.BeginFunc(ctx, db.Pool(), func(tx pgx.Tx) error { return handle(ctx, db.Tx(tx)) })
		},
		func(handle write) error {
			tx, err := sqlDB.BeginTx(ctx, nil)
			check(err)
			check(handle(ctx, db.TxSQL(tx)))
			return tx.Commit()
		},
	}
}

type progress chan struct{}

func (p progress) report() error {
	select {
	case p <- struct{}{}:
	default:
	}
	return nil
}

func main() {
	ctx := context.Background()
	config, err := pgxpool.ParseConfig(os.Args[1])
	check(err)
	config.MaxConns = 16
	config.ConnConfig.OnPgError = exitAtDeadlock
	pool, err := pgxpool.NewWithConfig(ctx, config)
	check(err)
	options := &postgres.Options{Schema: os.Args[2], BusyTimeout: time.Minute}
	check(postgres.Migrate(ctx, pool, options))
	db, err := postgres.New(ctx, pool, options)
	check(err)
	check(db.InTx(ctx, inOrder(record, send))) // registers the job kind

	worked, published := make(progress), make(progress)
	service := app.New(db, app.Options{Keep: 24 * time.Hour, Publisher: relay.PublisherFunc(func(context.Context, relay.Publication) error { return published.report() })})
	invoice.Handle(service.Worker, func(context.Context, string, occurrence.Claimed) error { return worked.report() })
	go func() { check(service.Run(ctx)) }()

	all := []progress{worked, published}
	for _, run := range transactions(ctx, db) {
		for _, handle := range []write{inOrder(record, send), inOrder(send, record)} {
			handled := make(progress)
			all = append(all, handled)
			go func() {
				for {
					started := time.Now()
					check(run(handle))
					_ = handled.report()
					time.Sleep(rand.N(min(4*time.Since(started), 200*time.Millisecond))) // a slow machine gets less load
				}
			}()
		}
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		for _, p := range all {
			<-p
		}
		fmt.Println("working")
	}
}

// exitAtDeadlock also sees the deadlocks that the library would hide by a retry.
func exitAtDeadlock(_ *pgconn.PgConn, err *pgconn.PgError) bool {
	if err.Code == "40P01" {
		log.Fatal(err, ": ", err.Detail)
	}
	return true
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
