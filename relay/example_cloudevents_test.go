package relay_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
)

// A publisher posts each message as a CloudEvent in binary mode.
func ExampleHTTPPublisher_cloudEvents() {
	received := make(chan http.Header, 1)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { received <- r.Header }))
	defer receiver.Close()
	webhookURL := receiver.URL

	publisher := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
		webhook := relay.HTTPPublisher{URL: webhookURL, Header: http.Header{
			"Content-Type":   {"application/json"},
			"Ce-Specversion": {"1.0"},
			"Ce-Source":      {"/shop"},
			"Ce-Type":        {p.Effect.Kind},
			"Ce-Id":          {p.ID},
		}}
		return webhook.Publish(ctx, p)
	})

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db := memory.New() // or a database
	if err := relay.Send(ctx, db, relay.Message{Kind: "orders.placed", Payload: []byte(`{"id":"42"}`)}); err != nil {
		log.Fatal(err)
	}
	go func() { _ = relay.New(db, publisher, relay.Options{}).Run(ctx) }()
	header := <-received
	fmt.Println(header.Get("Ce-Source"), header.Get("Ce-Type"))
	// Output: /shop orders.placed
}
