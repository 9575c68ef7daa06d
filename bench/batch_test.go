package bench

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"testing"
	"time"

	"github.com/countersign/countersign/bench/internal/meter"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	csmongo "github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"go.mongodb.org/mongo-driver/v2/bson"
)

const (
	batchSize = 500
	batchTurn = 400 * time.Millisecond
	sentKind  = "orders.placed"

	// Retention needs the index on the time, and countersign's answers have one too.
	indexInbox    = "ALTER TABLE inbox ADD at timestamptz DEFAULT now(); CREATE INDEX ON inbox (at)"
	insertAnswers = "INSERT INTO inbox SELECT unnest($1::text[]) ORDER BY 1 ON CONFLICT DO NOTHING RETURNING id"
	insertOrders  = "INSERT INTO orders SELECT unnest($1::text[])"
	insertOutbox  = "INSERT INTO outbox (kind, key, payload) SELECT $2, left(unnest($1::text[]), 2), $3"
)

// An intake handles the messages with some ids.
type intake func(ctx context.Context, ids []string) error

// A batchStep is a part of the transaction for the orders with some ids.
type batchStep[Tx any] func(ctx context.Context, tx Tx, ids []string) error

// A batchWork is what each message causes besides its row.
type batchWork struct {
	name string
	ours step[shopTx]
	// peer prepares a schema, and returns what a user would write without the library: for one message, and for many.
	peer func(b *testing.B, s shopSchema) (step[pgx.Tx], batchStep[pgx.Tx])
}

var batchWorks = []batchWork{
	{"row", doNothing[shopTx, string], func(*testing.B, shopSchema) (step[pgx.Tx], batchStep[pgx.Tx]) {
		return doNothing[pgx.Tx, string], doNothing[pgx.Tx, []string]
	}},
	{"job", recordTyped, riverInserts},
	{"job-id", recordTypedWithID, riverInserts},
	{"outbox", sendWithKey, outboxInserts},
}

func doNothing[Tx, IDs any](context.Context, Tx, IDs) error { return nil }

// sendWithKey spreads the messages over 1,024 keys.
func sendWithKey(ctx context.Context, tx shopTx, id string) error {
	return relay.Send(ctx, tx, relay.Message{Kind: sentKind, Key: id[:2], Payload: content})
}

func riverInserts(b *testing.B, s shopSchema) (step[pgx.Tx], batchStep[pgx.Tx]) {
	driver := riverpgxv5.New(s.pool)
	client, err := river.NewClient(driver, &river.Config{Logger: quiet})
	must(b, err)
	return insertWithRiver(b, driver), func(ctx context.Context, tx pgx.Tx, ids []string) error {
		jobs := make([]river.InsertManyParams, len(ids))
		for i, id := range ids {
			jobs[i].Args = invoice{id}
		}
		_, err := client.InsertManyTx(ctx, tx, jobs)
		return err
	}
}

func outboxInserts(*testing.B, shopSchema) (step[pgx.Tx], batchStep[pgx.Tx]) {
	all := func(ctx context.Context, tx pgx.Tx, ids []string) error {
		_, err := tx.Exec(ctx, insertOutbox, ids, sentKind, content)
		return err
	}
	return func(ctx context.Context, tx pgx.Tx, id string) error { return all(ctx, tx, []string{id}) }, all
}

// BenchmarkBatchCost compares the CPU time of a message in once.DoAll on Postgres, of the client and the server
// together, with that of a table of ids. That peer has a transaction for each message, or a batch of its own. Each
// message is new and writes a row, and its job is only enqueued. An iteration is one turn of each side.
func BenchmarkBatchCost(b *testing.B) {
	for _, work := range batchWorks {
		for _, peer := range []string{"single", "batch"} {
			b.Run(work.name+"/"+peer, func(b *testing.B) {
				server := newMeteredDatabase(b)
				cpuTime := func() time.Duration {
					spent, err := server.ServerTime()
					must(b, err)
					return spent + meter.OwnTime()
				}
				ours := handleAll(newShopSchema(b, 0).openStore(b, nil), writeOrdersOnPostgres, work.ours)
				theirs, size := peerIntake(b, work, peer == "batch")
				compareTurns(b, "messages/cpu-s", "x-peer",
					intakeTurn(b, ours, 1, batchSize, cpuTime), intakeTurn(b, theirs, 1, size, cpuTime))
			})
		}
	}
}

// peerIntake returns the intake of a user without the library, and how many messages it takes at a time.
func peerIntake(b *testing.B, work batchWork, isBatch bool) (in intake, size int) {
	s := newShopSchema(b, 0)
	_, err := s.pool.Exec(b.Context(), indexInbox)
	must(b, err)
	one, all := work.peer(b, s)
	if !isBatch {
		return oneByOne(pgxInbox(s.pool).handler(execPGX(insertOrder), one)), 1
	}
	return func(ctx context.Context, ids []string) error {
		return pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
			rows, _ := tx.Query(ctx, insertAnswers, ids) // CollectRows returns its error
			newIDs, err := pgx.CollectRows(rows, pgx.RowTo[string])
			if err != nil {
				return err
			}
			if _, err := tx.Exec(ctx, insertOrders, newIDs); err != nil {
				return err
			}
			return all(ctx, tx, newIDs)
		})
	}, batchSize
}

// BenchmarkBatch compares the throughput of one caller of once.DoAll with that of 16 callers of once.Do, on each
// database. Each message writes a row, and enqueues a job.
func BenchmarkBatch(b *testing.B) {
	for _, size := range []int{10, batchSize} {
		b.Run(fmt.Sprint("sqlite/size=", size), func(b *testing.B) {
			db, _ := sqliteFiles(b)
			_, err := db.DB().ExecContext(b.Context(), createShop)
			must(b, err)
			writeOrder := func(ctx context.Context, tx *sqlite.Tx, id string) error {
				return execSQL(insertOrder)(ctx, tx.SQL, id)
			}
			compareWithDo(b, db, writeOrder, writeOrdersOnSQLite, size)
		})
		b.Run(fmt.Sprint("postgres/size=", size), func(b *testing.B) {
			db := newShopSchema(b, 0).openStore(b, nil)
			compareWithDo(b, db, inHandler(execPGX(insertOrder)), writeOrdersOnPostgres, size)
		})
		b.Run(fmt.Sprint("mongo/size=", size), func(b *testing.B) {
			database, _ := newShopDatabase(b)
			writeOrders := func(ctx context.Context, _ *csmongo.Tx, ids []string) error {
				documents := make([]bson.M, len(ids))
				for i, id := range ids {
					documents[i] = bson.M{"_id": id}
				}
				_, err := database.Collection("orders").InsertMany(ctx, documents)
				return err
			}
			writeOrder := func(ctx context.Context, tx *csmongo.Tx, id string) error {
				return writeOrders(ctx, tx, []string{id})
			}
			compareWithDo(b, newMongoStore(b, database), writeOrder, writeOrders, size)
		})
	}
}

func writeOrdersOnPostgres(ctx context.Context, tx *postgres.Tx, ids []string) error {
	_, err := tx.PGX.Exec(ctx, insertOrders, ids)
	return err
}

func writeOrdersOnSQLite(ctx context.Context, tx *sqlite.Tx, ids []string) error {
	array, err := json.Marshal(ids)
	if err != nil {
		return err
	}
	_, err = tx.SQL.ExecContext(ctx, "INSERT INTO orders SELECT value FROM json_each(?)", string(array))
	return err
}

func compareWithDo[Tx shopTx](b *testing.B, db once.Database[Tx], writeOne step[Tx], writeAll batchStep[Tx], size int) {
	began := time.Now()
	elapsed := func() time.Duration { return time.Since(began) }
	compareTurns(b, "messages/s", "x-do",
		intakeTurn(b, handleAll(db, writeAll, recordTyped), 1, size, elapsed),
		intakeTurn(b, oneByOne(handleOnce(db, writeOne, recordTyped)), callers, 1, elapsed))
}

// handleAll is [handleOnce] for a batch, as the guide writes it.
func handleAll[Tx shopTx](db once.Database[Tx], own batchStep[Tx], followUp step[shopTx]) intake {
	return func(ctx context.Context, ids []string) error {
		messages := make([]once.Message, len(ids))
		for i, id := range ids {
			messages[i] = once.Message{Handler: "order", ID: id, Body: content}
		}
		errs := once.DoAll(ctx, db, messages, func(ctx context.Context, tx Tx, batch iter.Seq2[context.Context, int]) error {
			var newIDs []string
			for ctx, i := range batch {
				if err := followUp(ctx, tx, ids[i]); err != nil {
					return err
				}
				newIDs = append(newIDs, ids[i])
			}
			return own(ctx, tx, newIDs)
		})
		return errors.Join(errs...)
	}
}

// oneByOne returns an intake for one message at a time.
func oneByOne(handle func(ctx context.Context, id string) error) intake {
	return func(ctx context.Context, ids []string) error { return handle(ctx, ids[0]) }
}

// intakeTurn returns a turn whose rate is in messages for each second of clock. It has run once already, which opens
// connections and prepares statements.
func intakeTurn(b *testing.B, in intake, callers, size int, clock func() time.Duration) turn {
	run := func() float64 {
		began := clock()
		calls := callFor(b, callers, scaled(batchTurn), func() error {
			ids := make([]string, size)
			for i := range ids {
				ids[i] = rand.Text()
			}
			return in(b.Context(), ids)
		})
		return float64(calls*size) / (clock() - began).Seconds()
	}
	run()
	return run
}
