// Command shop is a small web shop, and a start for your own service. You can kill it at any time: the stock, the orders, the
// payments and the sales agree in the end.
//
//	POST /orders   takes the items out of the stock, places the order and records a job: placeOrder
//	the job        charges the customer, and notes how that has ended: handleCharge
//	the relay      tells other services of each change of an order: changeOrder
//	GET /sales     is a read model, made of the events of all orders: countSales
//
// Start it, and send it an order. If you send the order again with the same key, you get the first response:
//
//	go run ./examples/shop
//	curl -H 'X-Forwarded-User: ann' -H 'Idempotency-Key: 1' -H 'Content-Type: application/json' -d '{"item":"book","quantity":2}' localhost:8080/orders
//	curl localhost:8080/sales
package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/sqlite"
)

func main() {
	if err := start(context.Background()); err != nil {
		log.Fatal(err)
	}
}

// start runs the shop until the process is told to stop.
func start(ctx context.Context) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	db, err := sqlite.Open(ctx, "shop.db", nil)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	s, err := newShop(ctx, db, func(ctx context.Context, key string, o Order) (bool, error) {
		slog.InfoContext(ctx, "call your payment provider here", "key", key, "customer", o.Customer, "cents", o.Cents)
		return true, nil
	}, relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
		slog.InfoContext(ctx, "use the publisher for your broker here", "topic", p.Effect.Kind, "key", p.Key())
		return nil
	}))
	if err != nil {
		return err
	}
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", "localhost:8080")
	if err != nil {
		return err
	}
	return s.run(ctx, listener)
}

// schema creates the shop's own tables. It runs at every start.
const schema = `
CREATE TABLE IF NOT EXISTS stock (item TEXT PRIMARY KEY, quantity INTEGER NOT NULL, cents INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS sales (item TEXT PRIMARY KEY, quantity INTEGER NOT NULL, cents INTEGER NOT NULL);
INSERT OR IGNORE INTO stock VALUES ('book', 1000, 1999);`

// An Order is the state of an order. Each of its events is the state after a change.
type Order struct {
	ID       string `json:"id"`
	Customer string `json:"customer"`
	Item     string `json:"item"`
	Quantity int    `json:"quantity"`
	Cents    int    `json:"cents"`  // for all items together
	Status   string `json:"status"` // placed, and then paid or declined
}

// orderMachine decides whether an order can get its next state.
var orderMachine = durable.Machine[Order, Order, Order]{
	Version: 1,
	Apply:   func(_, event Order) Order { return event },
	Decide: func(now, next Order) (durable.Decision[Order], error) {
		before, known := map[string]string{"placed": "", "paid": "placed", "declined": "placed"}[next.Status]
		if !known || now.Status != before {
			return durable.Decision[Order]{}, fmt.Errorf("an order with status %q can't get status %q", now.Status, next.Status)
		}
		return durable.Decision[Order]{Events: []Order{next}}, nil
	},
}

// changeOrder gives an order its next state and announces it, in the caller's transaction. See docs/advanced/owners.md and docs/guides/outbox.md.
func changeOrder(ctx context.Context, tx *sqlite.Tx, messageID string, next Order) error {
	body, err := json.Marshal(next)
	if err != nil {
		return err
	}
	orders := durable.NewHost(tx, orderMachine, &durable.HostOptions{Create: true})
	_, err = orders.Handle(ctx, durable.Grant{Owner: next.ID}, durable.Inbox{ID: messageID, Fingerprint: durable.Fingerprint(body)}, next)
	if err != nil {
		return err
	}
	return relay.Send(ctx, tx, relay.Message{Kind: "orders." + next.Status, Key: next.ID, Payload: body})
}

// chargeJob charges up to 20 customers at the same time, in all processes together.
var chargeJob = occurrence.Define[Order]("charge", occurrence.JobOptions{Concurrency: 20})

// A chargeFunc asks a payment provider for money. Send the key as the provider's idempotency key: it is the same in each attempt.
type chargeFunc func(ctx context.Context, key string, o Order) (paid bool, err error)

type shop struct {
	db     *sqlite.Store
	charge chargeFunc
	routes *http.ServeMux
	worker *occurrence.Worker
	relay  *relay.Relay
	sales  *projection.Projection
}

func newShop(ctx context.Context, db *sqlite.Store, charge chargeFunc, broker relay.Publisher) (*shop, error) {
	if _, err := db.DB().ExecContext(ctx, schema); err != nil {
		return nil, err
	}
	s := &shop{db: db, charge: charge, routes: http.NewServeMux()}
	retries := idempotency.Options{Caller: customer, Compare: idempotency.CompareContent} // see docs/guides/http.md
	s.routes.Handle("POST /orders", idempotency.Handler(db, placeOrder, retries))
	s.routes.HandleFunc("GET /sales", s.showSales)
	s.worker = occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	chargeJob.Handle(s.worker, s.handleCharge)
	s.relay = relay.New(db, broker, relay.Options{})
	s.sales = projection.NewTx(db, "sales", countSales, projection.Options{Logger: slog.Default()})
	return s, nil
}

// customer returns who has sent a request. Put your authentication here: this one trusts the header, which a proxy has to set.
func customer(r *http.Request) string { return r.Header.Get("X-Forwarded-User") }

// placeOrder serves POST /orders. What it writes with tx and its response are committed together, once for each Idempotency-Key.
func placeOrder(w http.ResponseWriter, r *http.Request, tx *sqlite.Tx) error {
	var wanted struct {
		Item     string `json:"item"`
		Quantity int    `json:"quantity"`
	}
	if err := json.NewDecoder(r.Body).Decode(&wanted); err != nil || wanted.Quantity < 1 {
		http.Error(w, "send JSON with an item and a positive quantity", http.StatusBadRequest)
		return nil
	}
	o := Order{ID: rand.Text(), Customer: customer(r), Item: wanted.Item, Quantity: wanted.Quantity, Status: "placed"}
	err := tx.SQL.QueryRowContext(r.Context(), `UPDATE stock SET quantity = quantity - ?1
		WHERE item = ?2 AND quantity >= ?1 RETURNING cents * ?1`, o.Quantity, o.Item).Scan(&o.Cents)
	if errors.Is(err, sql.ErrNoRows) {
		return once.Refuse(errors.New("not enough in stock")) // status 409, also for each retry
	}
	if err != nil {
		return err // rolls back; the client gets status 503 and tries again
	}
	if err := changeOrder(r.Context(), tx, o.ID, o); err != nil {
		return err
	}
	_, err = chargeJob.Record(r.Context(), tx, o, &occurrence.RecordOptions{ID: o.ID})
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusCreated)
	return json.NewEncoder(w).Encode(o)
}

// handleCharge handles the job "charge". After an error, the worker tries again later.
func (s *shop) handleCharge(ctx context.Context, o Order, job occurrence.Claimed) error {
	paid, err := s.charge(ctx, job.GlobalID, o) // before the transaction, because it can take long
	if err != nil {
		return err
	}
	return s.db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		o.Status = "paid"
		if !paid {
			o.Status = "declined"
			if _, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET quantity = quantity + ? WHERE item = ?", o.Quantity, o.Item); err != nil {
				return err
			}
		}
		if err := changeOrder(ctx, tx, job.ID, o); err != nil {
			return err
		}
		return job.Complete(ctx, tx) // so that the items are put back once
	})
}

// countSales adds paid orders to the table sales. It gets each event once.
func countSales(ctx context.Context, tx *sqlite.Tx, order string, records []durable.Record) error {
	for _, r := range records {
		o, err := orderMachine.Decode(order, r)
		if err != nil {
			return err
		}
		if o.Status != "paid" {
			continue
		}
		if _, err := tx.SQL.ExecContext(ctx, `INSERT INTO sales VALUES (?, ?, ?) ON CONFLICT DO UPDATE
			SET quantity = quantity + excluded.quantity, cents = cents + excluded.cents`, o.Item, o.Quantity, o.Cents); err != nil {
			return err
		}
	}
	return nil
}

// showSales serves GET /sales.
func (s *shop) showSales(w http.ResponseWriter, r *http.Request) {
	var sales []byte
	err := s.db.DB().QueryRowContext(r.Context(), `SELECT json_group_object(item, json_object('quantity', quantity, 'cents', cents)) FROM sales`).Scan(&sales)
	if err != nil {
		slog.ErrorContext(r.Context(), "GET /sales", "error", err)
		http.Error(w, "try again", http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(sales)
}

// run runs all parts of the shop until ctx ends. If a part fails, it stops the others and returns the error.
func (s *shop) run(ctx context.Context, listener net.Listener) error {
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var parts sync.WaitGroup
	for _, part := range []func(context.Context) error{
		s.worker.Run,
		s.relay.Run,
		s.sales.Run,
		func(ctx context.Context) error {
			const week = 7 * 24 * time.Hour // longer than a customer tries again
			return retention.Run(ctx, s.db, retention.Policy{Answers: week, Jobs: week, Effects: week}, slog.Default())
		},
		func(ctx context.Context) error { return serve(ctx, listener, s.routes) },
	} {
		parts.Go(func() { stop(part(running)) })
	}
	parts.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(running)
}

// serve serves HTTP until ctx ends. Then it finishes the requests that have begun.
func serve(ctx context.Context, listener net.Listener, handler http.Handler) error {
	server := &http.Server{Handler: handler, ReadHeaderTimeout: 10 * time.Second}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(listener) }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	return server.Shutdown(ctx)
}
