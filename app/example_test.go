package app_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
)

var SendInvoice = occurrence.Define[string]("send-invoice", occurrence.JobOptions{})

func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	db := memory.New() // or sqlite.Open, postgres.Open, mongo.Open
	defer db.Close()

	// These three stand for your own code.
	consumeOrders := func(ctx context.Context) error {
		_, err := SendInvoice.Record(ctx, db, "order-42", nil)
		return err
	}
	sendInvoice := func(ctx context.Context, order string, _ occurrence.Claimed) error {
		fmt.Println("the invoice for", order, "is sent")
		stop() // as if the process had got a signal
		return relay.Send(ctx, db, relay.Message{Kind: "invoices.sent", Key: order})
	}
	publisher := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		fmt.Println(p.Effect.Kind, "is published")
		return nil
	})

	service := app.New(db, app.Options{Publisher: publisher, Keep: 30 * 24 * time.Hour})
	SendInvoice.Handle(service.Worker, sendInvoice)
	service.Add(consumeOrders) // any func(context.Context) error

	mux := http.NewServeMux()
	mux.Handle("GET /healthz", service.Health())
	service.Serve(&http.Server{Addr: "localhost:0", Handler: mux, ReadHeaderTimeout: 10 * time.Second})
	fmt.Println(service.Run(ctx)) // nil after a clean stop
	// Output:
	// the invoice for order-42 is sent
	// invoices.sent is published
	// <nil>
}

// One program runs as web, as worker or as both. Each process has an admin server.
func ExampleRole() {
	db := memory.New()
	defer db.Close()

	service := app.New(db, app.Options{Role: app.Role(os.Getenv("ROLE")), Keep: 30 * 24 * time.Hour})

	admin := http.NewServeMux()
	admin.Handle("GET /healthz", service.Health())
	admin.Handle("GET /alerts", service.Alerts(observe.Limits{}))
	service.ServeAdmin(&http.Server{Addr: ":8081", Handler: admin, ReadHeaderTimeout: 10 * time.Second})

	if err := service.Run(context.Background()); err != nil {
		log.Print(err)
	}
}
