// Command shop is a small web shop, and the service to copy when you start your own. You can kill it at any time: the stock, the
// orders and the payments agree in the end.
//
//	POST /orders       takes the items out of the stock, stores the order and records a job: placeOrder
//	GET /orders/{id}   shows the order: showOrder
//	DELETE /account    ends the customer's subscription, and then erases their data: deleteAccount
//	the job            charges the customer, and stores how that has ended: handleCharge
//	the outbox         tells other services of each change of an order: saveOrder
//
// Start it, and send it an order. If you send the order again with the same key, you get the first response:
//
//	CONSOLE_PASSWORD=secret go run ./examples/shop
//	curl -H 'X-Forwarded-User: ann' -H 'Idempotency-Key: 1' -H 'Content-Type: application/json' -d '{"item":"book","quantity":2}' localhost:8080/orders
//
// The console is then at http://localhost:8081/console/. ROLE=web or ROLE=worker runs only that half of the service, and
// API_ADDRESS and ADMIN_ADDRESS choose other addresses.
package main

import (
	"cmp"
	"context"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite"
)

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

// run runs the shop until the process is told to stop.
func run(ctx context.Context) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	db, err := sqlite.Open(ctx, "shop.db", nil)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()

	s, err := newShop(ctx, db, logCharge, logUnsubscribe, app.Options{
		Publisher: relay.PublisherFunc(logMessage),
		Keep:      30 * 24 * time.Hour, // longer than anybody tries again
		Role:      app.Role(os.Getenv("ROLE")),
		Logger:    slog.Default(),
	})
	if err != nil {
		return err
	}
	s.service.Serve(newServer(cmp.Or(os.Getenv("API_ADDRESS"), "localhost:8080"), s.routes))

	admin := http.NewServeMux()
	admin.Handle("GET /alerts", s.service.Alerts(observe.Limits{}))
	if password := os.Getenv("CONSOLE_PASSWORD"); password != "" {
		page, err := console.New(db, console.BasicAuth(password))
		if err != nil {
			return err
		}
		admin.Handle("/console/", page)
	}
	s.service.ServeAdmin(newServer(cmp.Or(os.Getenv("ADMIN_ADDRESS"), "localhost:8081"), admin))

	return s.service.Run(ctx)
}

func newServer(address string, handler http.Handler) *http.Server {
	return &http.Server{Addr: address, Handler: handler, ReadTimeout: time.Minute}
}

// logCharge stands for your payment provider.
func logCharge(ctx context.Context, key string, o Order) (paid bool, err error) {
	slog.InfoContext(ctx, "call your payment provider here", "key", key, "customer", o.Customer, "cents", o.Cents)
	return true, nil
}

// logUnsubscribe stands for your payment provider too.
func logUnsubscribe(ctx context.Context, customer string) error {
	slog.InfoContext(ctx, "end the subscription at your payment provider here", "customer", customer)
	return nil
}

// logMessage stands for the publisher of your broker: see docs/guides/brokers.md, which also shows how to add a consumer.
func logMessage(ctx context.Context, p relay.Publication) error {
	slog.InfoContext(ctx, "use the publisher for your broker here", "kind", p.Effect.Kind, "key", p.Key())
	return nil
}
