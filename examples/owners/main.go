// Command owners keeps each order as a durable owner, and builds a table of sales from their events with a projection. A message
// that comes twice changes its order once, and each payment counts once. The guides are docs/core/owners.md and
// docs/core/projections.md.
//
//	go run ./examples/owners
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/sqlite"
)

// An Order is the state of an owner.
type Order struct {
	Status string // empty, placed or paid
	Item   string
	Cents  int
}

// A Command asks to place an order, or to pay for it.
type Command struct {
	Action string
	Item   string // to place
	Cents  int    // to place
}

var errNotAllowed = errors.New("not allowed")

// orderMachine has the rules of an order. Each of its events is the state after a change.
var orderMachine = durable.Machine[Order, Command, Order]{
	IDPrefix: "order-",
	Version:  1,
	Apply:    func(_, changed Order) Order { return changed },
	Decide: func(order Order, c Command) (durable.Decision[Order], error) {
		switch {
		case c.Action == "place" && order.Status == "":
			order = Order{Status: "placed", Item: c.Item, Cents: c.Cents}
		case c.Action == "pay" && order.Status == "placed":
			order.Status = "paid"
		default:
			return durable.Decision[Order]{}, errNotAllowed
		}
		return durable.Decision[Order]{Events: []Order{order}}, nil
	},
}

// countSales is the projection. It gets each event once, and its rows commit together with its progress.
func countSales(ctx context.Context, tx *sqlite.Tx, order string, records []durable.Record) error {
	if len(records) == 0 { // the order was erased
		_, err := tx.SQL.ExecContext(ctx, "DELETE FROM sales WHERE order_id = ?", order)
		return err
	}
	for _, record := range records {
		changed, err := orderMachine.Decode(order, record)
		if err != nil {
			return err
		}
		if changed.Status != "paid" {
			continue
		}
		if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO sales VALUES (?, ?, ?)", order, changed.Item, changed.Cents); err != nil {
			return err
		}
	}
	return nil
}

// A message is what a broker delivers.
type message struct{ id, order, body string }

var deliveries = []message{
	{"m1", "order-1", `{"Action":"place","Item":"book","Cents":1999}`},
	{"m2", "order-2", `{"Action":"place","Item":"pen","Cents":250}`},
	{"m3", "order-1", `{"Action":"pay"}`},
	{"m3", "order-1", `{"Action":"pay"}`}, // the same message again
	{"m4", "order-1", `{"Action":"pay"}`}, // a second payment
}

// handle gives a message to its order, and says what has become of it.
func handle(ctx context.Context, orders *durable.Host[Order, Command, Order], m message) (outcome string, err error) {
	var command Command
	if err := json.Unmarshal([]byte(m.body), &command); err != nil {
		return "", err
	}
	body := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(m.body)} // these messages name no versions
	inbox := durable.Inbox{ID: m.id, Fingerprint: durable.FingerprintPayload(body)}
	result, err := orders.Handle(ctx, durable.Grant{Owner: m.order}, inbox, command)
	switch {
	case errors.Is(err, errNotAllowed):
		return "refused", nil
	case err != nil:
		return "", err
	case result.Duplicate:
		return "handled before", nil
	}
	return "handled", nil
}

func main() {
	if err := run(context.Background(), os.Stdout); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, out io.Writer) error {
	folder, err := os.MkdirTemp("", "countersign-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(folder) }()
	db, err := sqlite.Open(ctx, filepath.Join(folder, "shop.db"), nil)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	if _, err := db.DB().ExecContext(ctx, "CREATE TABLE sales (order_id TEXT, item TEXT, cents INTEGER)"); err != nil {
		return err
	}

	orders := durable.NewHost(db, orderMachine, &durable.HostOptions{Create: true})
	for _, m := range deliveries {
		outcome, err := handle(ctx, orders, m)
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintf(out, "%s for %s: %s\n", m.id, m.order, outcome); err != nil {
			return err
		}
	}

	sales := projection.NewTx(db, "sales", countSales, projection.Options{IDPrefix: orderMachine.IDPrefix})
	if err := sales.CatchUp(ctx); err != nil { // a service runs it all the time, with service.Add(sales.Run)
		return err
	}
	var cents int
	if err := db.DB().QueryRowContext(ctx, "SELECT sum(cents) FROM sales").Scan(&cents); err != nil {
		return err
	}
	_, err = fmt.Fprintln(out, "sales:", cents, "cents")
	return err
}
