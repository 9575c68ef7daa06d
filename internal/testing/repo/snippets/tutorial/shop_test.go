package tutorial

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"time"

	"github.com/countersign/countersign/flow"
	sqlite "github.com/countersign/countersign/internal/testing/harness/recipe" // so that Postgres can run it too
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
)

const schema = `
CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, customer TEXT);
CREATE TABLE IF NOT EXISTS points (customer TEXT PRIMARY KEY, points INTEGER);
CREATE TABLE IF NOT EXISTS stock (item TEXT PRIMARY KEY, quantity INTEGER);
INSERT OR IGNORE INTO stock VALUES ('book', 100);`

type Order struct{ ID, Customer string }

// customer stands for your authentication.
func customer(r *http.Request) string {
	name, _, _ := r.BasicAuth()
	return name
}

// orderID is the same for each repetition of a request.
func orderID(r *http.Request) string {
	request := fmt.Appendf(nil, "%q %s", customer(r), r.Header.Get("Idempotency-Key"))
	return fmt.Sprintf("%.8x", sha256.Sum256(request))
}

func placeOrder(w http.ResponseWriter, r *http.Request, tx *sqlite.Tx) error {
	ctx := r.Context()
	order := Order{ID: orderID(r), Customer: customer(r)}
	const insert = "INSERT INTO orders VALUES (?, ?) ON CONFLICT DO NOTHING RETURNING id"
	err := tx.SQL.QueryRowContext(ctx, insert, order.ID, order.Customer).Scan(&order.ID)
	if errors.Is(err, sql.ErrNoRows) {
		return once.Refuse(errors.New("an old order has this key"))
	}
	if err != nil {
		return err // everything is rolled back, and the client gets 503
	}
	if _, err := Confirm.Record(ctx, tx, order, &occurrence.RecordOptions{ID: order.ID}); err != nil {
		return err
	}
	if _, err := Checkout.Start(ctx, tx, order, &occurrence.RecordOptions{ID: order.ID}); err != nil {
		return err
	}
	_, err = fmt.Fprintln(w, "placed order", order.ID)
	return err
}

var Confirm = occurrence.Define[Order]("confirm", occurrence.JobOptions{})

var addresses = map[string]string{"ann": "ann@example.com", "bob": "bob@example.com"}

func sendConfirmation(ctx context.Context, order Order, job occurrence.Claimed) error {
	address := addresses[order.Customer]
	if address == "" {
		return occurrence.Never(errors.New("the customer has no mail address")) // a retry can't help
	}
	// A job can run again after a crash. Give your mail provider job.GlobalID as
	// its idempotency key, and it sends the mail only once.
	log.Println("mail to", address, "about order", order.ID)
	return nil
}

var (
	Checkout   = flow.Define[Order, string]("checkout", flow.Options{Strict: true})
	Paid       = flow.NewSignal[string]("paid")
	Refund     = occurrence.Define[string]("refund", occurrence.JobOptions{})
	ErrSoldOut = flow.NewError("sold out") // ends the flow; other errors are retried
)

func checkout(db *sqlite.Store) func(*flow.Run, Order) (string, error) {
	return func(f *flow.Run, order Order) (string, error) {
		if _, err := flow.Tx(f, db, "reserve", reserve, flow.UndoTx(release)); err != nil {
			return "", err
		}
		if _, err := Paid.AwaitOnly(f, "payment", 24*time.Hour); err != nil {
			return "", err // the flow fails, so release runs
		}
		parcel, err := flow.Step(f, "ship", func(ctx context.Context, key string) (string, error) {
			log.Println("shipping order", order.ID) // call your carrier, with key as the idempotency key
			return "parcel-" + order.ID, nil
		}, flow.Irreversible)
		if err != nil {
			return "", err
		}
		_, err = flow.Tx(f, db, "announce", order.announce)
		return parcel, err
	}
}

func reserve(ctx context.Context, tx *sqlite.Tx) (left int, err error) {
	err = tx.SQL.QueryRowContext(ctx, "UPDATE stock SET quantity = quantity - 1 RETURNING quantity").Scan(&left)
	if err == nil && left < 0 {
		return 0, ErrSoldOut // the update is rolled back
	}
	return left, err
}

func release(ctx context.Context, tx *sqlite.Tx, _ int) error {
	_, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET quantity = quantity + 1")
	return err
}

// receivePayment is the bank's webhook. Each payment reaches its order or is refunded.
func receivePayment(w http.ResponseWriter, r *http.Request, tx *sqlite.Tx) error {
	ctx, reference := r.Context(), r.FormValue("reference") // the bank's id of the payment
	_, err := Paid.SendOnce(ctx, tx, Checkout.Ref(r.PathValue("order")), reference, reference)
	if _, isLate := errors.AsType[*flow.TooLateError](err); isLate { // the order has ended, or is already paid
		_, err = Refund.Record(ctx, tx, reference, &occurrence.RecordOptions{ID: reference})
	}
	if err != nil {
		return err // the bank gets 503 and tries again, also if the order does not exist yet
	}
	_, err = fmt.Fprintln(w, "thank you")
	return err
}

func refund(ctx context.Context, reference string, job occurrence.Claimed) error {
	log.Println("refunding payment", reference) // call your bank, with job.GlobalID as the idempotency key
	return nil
}

// announce is a step of the flow. Messages with the same Key are published in order.
func (o Order) announce(ctx context.Context, tx *sqlite.Tx) (struct{}, error) {
	payload, err := json.Marshal(o)
	if err != nil {
		return struct{}{}, err
	}
	return struct{}{}, relay.Send(ctx, tx, relay.Message{Kind: "orders.shipped", Key: o.ID, ID: "shipped", Payload: payload})
}
