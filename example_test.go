package countersign_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
)

// openShop returns a new database with a table of orders, and a function that deletes it.
func openShop() (db *sqlite.Store, remove func()) {
	folder, err := os.MkdirTemp("", "countersign-")
	if err != nil {
		log.Fatal(err)
	}
	db, err = sqlite.Open(context.Background(), filepath.Join(folder, "shop.db"), nil)
	if err != nil {
		log.Fatal(err)
	}
	if _, err := db.DB().Exec("CREATE TABLE orders (item TEXT)"); err != nil {
		log.Fatal(err)
	}
	return db, func() { _ = errors.Join(db.Close(), os.RemoveAll(folder)) }
}

// A client that gets no answer sends its request again. The order is placed once.
func Example_httpHandler() {
	db, remove := openShop()
	defer remove()
	customerID := func(*http.Request) string { return "ann" } // after your authentication

	mux := http.NewServeMux()
	mux.Handle("POST /orders", idempotency.Handler(db, func(w http.ResponseWriter, r *http.Request, tx *sqlite.Tx) error {
		_, err := tx.SQL.ExecContext(r.Context(), "INSERT INTO orders (item) VALUES (?)", r.FormValue("item"))
		w.WriteHeader(http.StatusCreated)
		return err // an error rolls back, and the client can try again
	}, idempotency.Options{Caller: customerID, On4xx: idempotency.RollBackRows}))

	for range 2 {
		r := httptest.NewRequest(http.MethodPost, "/orders?item=book", nil)
		r.Header.Set("Idempotency-Key", "key-1")
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, r)
		fmt.Println(w.Code, "replayed:", w.Header().Get("Idempotent-Replayed") == "true")
	}
	var orders int
	err := db.DB().QueryRow("SELECT count(*) FROM orders").Scan(&orders)
	fmt.Println(orders, "order", err)
	// Output:
	// 201 replayed: false
	// 201 replayed: true
	// 1 order <nil>
}

// A broker delivers a message twice. The order is placed once, and both deliveries are acknowledged.
func Example_messageConsumer() {
	db, remove := openShop()
	defer remove()
	ctx := context.Background()
	msg := struct {
		ID   string
		Body []byte
		Ack  func()
	}{"message-1", []byte("book"), func() { fmt.Println("acknowledged") }}

	for range 2 {
		answer, err := once.Do(ctx, db, once.Message{Handler: "place-order", ID: msg.ID, Body: msg.Body}, func(ctx context.Context, tx *sqlite.Tx) (string, error) {
			_, err := tx.SQL.ExecContext(ctx, "INSERT INTO orders (item) VALUES (?)", string(msg.Body))
			return "placed", err
		})
		if once.AckSafe(err) {
			msg.Ack()
		}
		fmt.Println(answer)
	}
	var orders int
	err := db.DB().QueryRow("SELECT count(*) FROM orders").Scan(&orders)
	fmt.Println(orders, "order", err)
	// Output:
	// acknowledged
	// placed
	// acknowledged
	// placed
	// 1 order <nil>
}

// A job is recorded in your transaction. A worker handles it after the commit, and retries it if it fails.
func Example_job() {
	db, remove := openShop()
	defer remove()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	type Order struct{ ID, Item string }
	order := Order{"order-42", "book"}

	var invoice = occurrence.Define[Order]("send-invoice", occurrence.JobOptions{})
	err := db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO orders (item) VALUES (?)", order.Item); err != nil {
			return err
		}
		_, err := invoice.Record(ctx, tx, order, nil) // in your transaction
		return err
	})
	if err != nil {
		log.Fatal(err)
	}

	sendInvoice := func(_ context.Context, order Order, _ occurrence.Claimed) error {
		defer stop() // only for this example
		fmt.Println("invoice for", order.Item)
		return nil
	}
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	invoice.Handle(worker, sendInvoice) // called after the commit, and again if it fails
	err = worker.Run(ctx)
	fmt.Println(errors.Is(err, context.Canceled))
	// Output:
	// invoice for book
	// true
}

// An order remembers its items. A command is decided on that state, and committed with the id of its message.
func Example_state() {
	ctx, db := context.Background(), memory.New()
	type (
		Order struct{ Items []string }
		Add   struct{ Item string }
		Added struct{ Item string }
	)
	orderMachine := durable.Machine[Order, Add, Added]{
		IDPrefix: "order-",
		Version:  1,
		Apply:    func(o Order, e Added) Order { return Order{append(o.Items, e.Item)} },
		Decide: func(o Order, c Add) (durable.Decision[Added], error) {
			fmt.Println("has", o.Items)
			return durable.Decision[Added]{Events: []Added{{c.Item}}}, nil
		},
	}

	orders := durable.NewHost(db, orderMachine, nil) // your own types, and two pure functions
	grant, err := orders.Acquire(ctx, "order-42")
	if err != nil {
		log.Fatal(err)
	}
	book := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("book")}
	pen := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("pen")}
	for _, msg := range []struct {
		ID      string
		Payload durable.Payload // the body, and the versions that its sender has given it
		Command Add             // decoded from the body
	}{{"message-1", book, Add{"book"}}, {"message-2", pen, Add{"pen"}}, {"message-2", pen, Add{"pen"}}} {
		res, err := orders.Handle(ctx, grant, durable.Inbox{ID: msg.ID, Fingerprint: durable.FingerprintPayload(msg.Payload)}, msg.Command)
		fmt.Println(res.AckSafe(), err)
	}
	// Output:
	// has []
	// true <nil>
	// has [book]
	// true <nil>
	// true <nil>
}

// Events are appended to a log, and read in order.
func Example_eventLog() {
	ctx, db := context.Background(), memory.New()
	ns := countersign.Namespace{EventStore: "shop", Name: "europe"}
	_, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "order-placed", Schema: []byte(`true`)}}})
	if err != nil {
		log.Fatal(err)
	}

	orders := eventlog.NewClient(db, eventlog.Log(ns))
	_, err = orders.Append(ctx, eventlog.Event{Type: "order-placed", Source: "order-42", Content: []byte(`{"item":"book"}`)})
	if err != nil {
		log.Fatal(err)
	}
	for e, err := range orders.Events(ctx, 0, eventlog.Filter{}) {
		fmt.Println(e.Number, e.Source, string(e.Content), err)
	}
	// Output: 0 order-42 {"item":"book"} <nil>
}

// A customer must not be charged twice. The gate stores the id of the charge before it completes the job.
func Example_externalCall() {
	db := memory.New()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	if err := db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return tx.Record(ctx, "charge", "order-42", 1999) }); err != nil {
		log.Fatal(err)
	}
	charge := func(_ context.Context, key string, cents []byte) (string, error) {
		fmt.Printf("charged %s cents, with a key: %t\n", cents, key != "")
		return "charge-1", nil
	}
	contract := ack.Contract{
		Version:        1,
		OperationScope: "shop/payments",
		RequiredEffect: "the customer is charged once",
		Effect:         ack.ExternalWithKey,
		EvidenceSource: "charges of the payment provider",
		Reviewer:       "the payments team",
		Confirms:       true,
		Retry:          ack.RetryPolicy{AttemptLimit: 10, RepeatLost: true},
		Retention:      ack.Retention{Redelivery: 7 * 24 * time.Hour, Evidence: 30 * 24 * time.Hour, ProviderWindow: 7 * 24 * time.Hour},
	}
	source := ack.Jobs(db, countersign.DefaultScope(), "charge")
	go func() { // only for this example
		defer stop()
		for queue, err := range db.ObserveOccurrences(ctx, occurrence.ObserveOccurrences{Scope: countersign.DefaultScope()}) {
			if err != nil || len(queue.Occurrences) == 0 {
				return
			}
		}
	}()

	gate, err := ack.NewGate(db, contract, ack.Options{StoreErrorText: true}) // the contract says what must happen, and how that is proved
	if err != nil {
		log.Fatal(err)
	}
	err = gate.Run(ctx, source, func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		id, err := charge(ctx, a.ProviderKey, a.Payload) // the provider recognises the key
		return ack.Evidence{ID: id}, err
	})
	fmt.Println(errors.Is(err, context.Canceled))
	// Output:
	// charged 1999 cents, with a key: true
	// true
}
