// Command sizes measures how many rows and bytes the library stores for a message, a job, an effect and an event. It prints the table of
// docs/run/databases.md.
//
//	go run ./internal/testing/tools/sizes                               # SQLite
//	go run ./internal/testing/tools/sizes postgres://localhost/postgres # and Postgres, in a schema that is dropped in the end
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5"
)

const schema = "countersign_sizes"

var (
	count   = flag.Int("n", 10_000, "how many records of each kind are written; a multiple of 100")
	payload = flag.Int("bytes", 100, "the size of each payload, answer and event")
)

func main() {
	flag.Parse()
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	folder, err := os.MkdirTemp("", "countersign-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(folder) }()
	onFile, err := sqlite.Open(ctx, filepath.Join(folder, "sizes.db"), nil)
	if err != nil {
		return err
	}
	defer func() { _ = onFile.Close() }()
	copied := 0
	rows, err := measure(ctx, onFile, onFile.Store, func() (int64, error) {
		copied++
		path := filepath.Join(folder, fmt.Sprint("copy-", copied))
		if _, err := onFile.DB().ExecContext(ctx, "VACUUM INTO ?", path); err != nil {
			return 0, err
		}
		file, err := os.Stat(path)
		if err != nil {
			return 0, err
		}
		return file.Size(), os.Remove(path)
	})
	if err != nil {
		return err
	}
	head, line := "| what is stored | rows | SQLite |", "|---|---|---|"
	if flag.NArg() > 0 {
		head, line = head+" Postgres |", line+"---|"
		onServer, err := postgres.Open(ctx, flag.Arg(0), &postgres.Options{Schema: schema})
		if err != nil {
			return err
		}
		defer func() { _ = onServer.Close() }()
		defer func() { _, _ = onServer.Pool().Exec(ctx, "DROP SCHEMA "+schema+" CASCADE") }()
		others, err := measure(ctx, onServer, onServer.Store, func() (int64, error) { return compact(ctx, onServer) })
		if err != nil {
			return err
		}
		for i := range rows {
			rows[i].bytes = append(rows[i].bytes, others[i].bytes...)
		}
	}
	fmt.Println(head + "\n" + line)
	for _, r := range rows {
		fmt.Printf("| %s | %.3g |", r.what, r.rows)
		for _, bytes := range r.bytes {
			fmt.Printf(" %.0f |", bytes)
		}
		fmt.Println()
	}
	return nil
}

// compact returns the size of all tables and indexes, without the space that deleted rows have left.
func compact(ctx context.Context, db *postgres.Store) (size int64, err error) {
	found, err := db.Pool().Query(ctx, "SELECT relname FROM pg_class WHERE relnamespace = $1::regnamespace AND relkind = 'r'", schema)
	if err != nil {
		return 0, err
	}
	tables, err := pgx.CollectRows(found, pgx.RowTo[string])
	if err != nil {
		return 0, err
	}
	for _, table := range tables {
		if _, err := db.Pool().Exec(ctx, "VACUUM FULL "+schema+"."+table); err != nil {
			return 0, err
		}
	}
	err = db.Pool().QueryRow(ctx, "SELECT sum(pg_total_relation_size(oid))::bigint FROM pg_class WHERE relnamespace = $1::regnamespace AND relkind = 'r'", schema).Scan(&size)
	return size, err
}

// A row is a line of the table.
type row struct {
	what  string
	rows  float64
	bytes []float64 // of each database
}

type backend[T recorder] interface {
	store.Backend
	retention.Store
	once.Database[T]
}

// A state is how much a store has.
type state struct{ rows, bytes int64 }

func measure[T recorder](ctx context.Context, db backend[T], rows engine.Store, size func() (int64, error)) (table []row, err error) {
	look := func() (now state, err error) {
		for _, t := range engine.Tables() {
			for _, err := range engine.Rows(ctx, rows, t) {
				if err != nil {
					return now, err
				}
				now.rows++
			}
		}
		now.bytes, err = size()
		return now, err
	}
	text := strings.Repeat("x", *payload-2) // two bytes are its quotes
	data := []byte(`"` + text + `"`)
	value := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: data}
	ns, scope := countersign.Namespace{EventStore: "shop", Name: "main"}, countersign.DefaultScope()
	commit := func(i int, prefix string, effects ...durable.Intent) error {
		owner := fmt.Sprint(prefix, i%(*count/10))
		_, err := db.CommitOwner(ctx, durable.Commit{
			Owner: owner, Create: true, ExpectedPosition: uint64(i / (*count / 10)), Inbox: durable.Inbox{ID: id(i), Fingerprint: make([]byte, 32)}, State: durable.Append(value), Effects: effects,
		})
		return err
	}
	var before state
	for _, step := range []struct {
		what   string
		adds   bool // to the records of the step before
		record func() error
	}{
		{"a message that `once.Do` has answered", false, func() error {
			return each(func(i int) error {
				_, err := once.Do(ctx, db, once.Message{Handler: "reserve-stock", ID: id(i), PublishedAt: time.Now()}, func(context.Context, T) (string, error) { return text, nil })
				return err
			})
		}},
		{"a job, waiting", false, func() error {
			return db.InTx(ctx, func(ctx context.Context, tx T) error {
				for i := range *count {
					if err := tx.Record(ctx, "send-invoice", id(i), text); err != nil {
						return err
					}
				}
				return nil
			})
		}},
		{"the same job, completed", true, func() error { return complete(ctx, db, scope) }},
		{"the same job, after `retention.Policy.Jobs`", true, func() error {
			_, err := retention.PruneAll(ctx, db, retention.Policy{Jobs: time.Nanosecond}, nil)
			return err
		}},
		{"a message to an owner: its event and inbox record", false, func() error {
			return each(func(i int) error { return commit(i, "order-") })
		}},
		{"the same with an effect that was published", false, func() error {
			err := each(func(i int) error {
				return commit(i, "parcel-", durable.Intent{ID: id(i), Kind: "mail", Payload: value})
			})
			if err != nil {
				return err
			}
			return publish(ctx, db)
		}},
		{"an event of the log", false, func() error {
			_, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: ns.EventStore, Types: []eventlog.EventType{{ID: "order-placed", Schema: []byte(`true`)}}})
			if err != nil {
				return err
			}
			return each(func(i int) error {
				_, err := eventlog.NewClient(db, eventlog.Log(ns)).Append(ctx, eventlog.Event{Type: "order-placed", Source: id(i), Content: data})
				return err
			})
		}},
		{"an effect receipt, without a response", false, func() error {
			return each(func(i int) error {
				_, err := receipt.Append(ctx, db, receipt.AppendWithReceipt{AppendEvents: eventlog.AppendEvents{Sequence: eventlog.Log(ns)}, Occurrence: id(i), Effect: "invoice-created"})
				return err
			})
		}},
	} {
		if !step.adds {
			if before, err = look(); err != nil {
				return nil, err
			}
		}
		if err := step.record(); err != nil {
			return nil, fmt.Errorf("%s: %w", step.what, err)
		}
		now, err := look()
		if err != nil {
			return nil, err
		}
		n := float64(*count)
		table = append(table, row{step.what, float64(now.rows-before.rows) / n, []float64{float64(now.bytes-before.bytes) / n}})
	}
	return table, nil
}

// A recorder is a transaction of each backend.
type recorder interface {
	once.Tx
	Record(ctx context.Context, trigger, id string, payload any) error
}

// id is as long as a UUID.
func id(i int) string { return fmt.Sprintf("%036d", i) }

// each calls f for all numbers. The messages of an owner come one after another.
func each(f func(i int) error) error {
	tenth := *count / 10
	for first := 0; first < *count; first += tenth {
		if err := together(tenth, func(i int) error { return f(first + i) }); err != nil {
			return err
		}
	}
	return nil
}

// together makes n calls, 64 at a time, so that they share transactions. It returns one of the errors.
func together(n int, f func(i int) error) error {
	var calls sync.WaitGroup
	places, failed := make(chan struct{}, 64), make(chan error, n)
	for i := range n {
		places <- struct{}{}
		calls.Go(func() {
			failed <- f(i)
			<-places
		})
	}
	calls.Wait()
	close(failed)
	for err := range failed {
		if err != nil {
			return err
		}
	}
	return nil
}

func complete(ctx context.Context, db store.Backend, scope countersign.Scope) error {
	if _, err := db.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: scope, Trigger: "send-invoice", LiveLeases: 1000}); err != nil {
		return err
	}
	for {
		claimed, err := db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: scope, Worker: "sizes", Max: 100})
		if err != nil || len(claimed) == 0 {
			return err
		}
		err = together(len(claimed), func(i int) error {
			_, err := db.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: scope, Lease: claimed[i].Lease})
			return err
		})
		if err != nil {
			return err
		}
	}
}

// publish runs a relay until nothing waits.
func publish(ctx context.Context, db store.Backend) error {
	running, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() {
		nothing := relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })
		ended <- relay.New(db, nothing, relay.Options{}).Run(running)
	}()
	for {
		backlog, err := db.ReadBacklog(ctx)
		if err != nil {
			return err
		}
		if len(backlog) == 0 {
			stop()
			if err := <-ended; !errors.Is(err, context.Canceled) {
				return err
			}
			return nil
		}
		time.Sleep(100 * time.Millisecond)
	}
}
