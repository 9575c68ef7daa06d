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
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/idempotency"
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
		{"a message that `ack.Once` has answered", false, func() error { return consume(ctx, db, text) }},
		{"an HTTP request with its response", false, func() error { return serve(ctx, db, data) }},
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
		{"an outbox message with its own key, published", false, func() error {
			err := each(func(i int) error { return relay.Send(ctx, db, relay.Message{Kind: "mail", Key: id(i), Payload: data}) })
			if err != nil {
				return err
			}
			return publish(ctx, db)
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

// serve sends the requests of one caller to an idempotent handler. The handler is behind a router, as in most services,
// because only a route with a pattern stores a second row.
func serve[T recorder](ctx context.Context, db once.Database[T], body []byte) error {
	handler := idempotency.Handler(db, func(w http.ResponseWriter, _ *http.Request, _ T) error {
		w.Header().Set("Content-Type", "application/json")
		_, err := w.Write(body)
		return err
	}, idempotency.Options{Caller: func(*http.Request) string { return "customer-7" }, On4xx: idempotency.RollBackRows})
	mux := http.NewServeMux()
	mux.Handle("POST /orders", handler)
	return each(func(i int) error {
		request := httptest.NewRequestWithContext(ctx, http.MethodPost, "/orders", http.NoBody)
		request.Header.Set("Idempotency-Key", id(i))
		response := httptest.NewRecorder()
		mux.ServeHTTP(response, request)
		if response.Code != http.StatusOK {
			return fmt.Errorf("status %d: %s", response.Code, response.Body)
		}
		return nil
	})
}

// consume lets ack.Once answer the messages of a [broker].
func consume[T recorder](ctx context.Context, db once.Database[T], answer string) error {
	var source broker
	handle := func(context.Context, T, ack.Message) (string, error) { return answer, nil }
	if err := ack.Once(ctx, &source, db, "ship-order", handle, ack.Options{}); !errors.Is(err, countersign.ErrClosed) {
		return err
	}
	if acked := source.acked.Load(); acked != int64(*count) {
		return fmt.Errorf("only %d messages were acknowledged", acked)
	}
	return nil
}

// A broker delivers each message once, with a kind and a timestamp, and then ends.
type broker struct{ sent, acked atomic.Int64 }

func (*broker) Confirms() bool { return true }

func (b *broker) Receive(context.Context) (ack.Delivery, error) {
	i := int(b.sent.Add(1))
	if i > *count {
		return nil, countersign.ErrClosed
	}
	return delivery{b, ack.Message{ID: id(i), Key: id(i), Kind: "orders.placed", PublishedAt: time.Now()}}, nil
}

type delivery struct {
	broker  *broker
	message ack.Message
}

func (d delivery) Message() ack.Message                            { return d.message }
func (delivery) Nack(context.Context, string, time.Duration) error { return nil }
func (delivery) Extend(context.Context) error                      { return nil }
func (delivery) Reject(context.Context, string) error              { return nil }

func (d delivery) Ack(context.Context) (bool, error) {
	d.broker.acked.Add(1)
	return true, nil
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
