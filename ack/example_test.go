package ack_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/memory"
)

// A paymentProvider charges once for each idempotency key, and can be asked about it.
func paymentProvider(charges map[string]bool) *httptest.Server {
	return httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		key := r.Header.Get("Idempotency-Key")
		switch {
		case r.Method == http.MethodPost && !charges[key]:
			charges[key] = true
			fmt.Println("the customer is charged")
		case !charges[key]:
			w.WriteHeader(http.StatusNotFound)
		}
	}))
}

// ask sends a request with an idempotency key, and reports whether the provider knows the charge.
func ask(ctx context.Context, method, address, key string) (bool, error) {
	req, err := http.NewRequestWithContext(ctx, method, address, nil)
	if err != nil {
		return false, ack.Never(err)
	}
	req.Header.Set("Idempotency-Key", key)
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return false, err // nobody knows
	}
	return res.StatusCode == http.StatusOK, res.Body.Close()
}

// tomorrow is a clock of the database that can be set.
type tomorrow struct{ now time.Time }

func (c *tomorrow) Now() time.Time { return c.now }

// A worker charges a customer, and dies before it can record that. The next worker asks the provider, and acknowledges the
// message without a second charge.
func Example() {
	provider := paymentProvider(map[string]bool{})
	defer provider.Close()
	contract := ack.Contract{
		Version:        1,
		OperationScope: "shop/payments",
		RequiredEffect: "the customer is charged once",
		Effect:         ack.ExternalWithKey,
		EvidenceSource: "charges of the provider",
		Confirms:       true,
		Retry:          ack.RetryPolicy{AttemptLimit: 10},
		Retention:      ack.Retention{Redelivery: 7 * 24 * time.Hour, Evidence: 30 * 24 * time.Hour},
		Lookup: func(ctx context.Context, r ack.Record) (ack.Finding, error) {
			known, err := ask(ctx, http.MethodGet, provider.URL, r.ProviderKey)
			fmt.Println("the provider is asked, and knows the charge:", known)
			if !known { // with a real provider, say Absent only when the call can't arrive any more
				return ack.Finding{Absent: err == nil}, err
			}
			return ack.Finding{Evidence: r.ProviderKey}, nil
		},
	}
	charge := func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		_, err := ask(ctx, http.MethodPost, provider.URL, a.ProviderKey)
		return ack.Evidence{ID: a.ProviderKey}, err
	}

	medium, clock := memory.NewMedium(), &tomorrow{time.Now()}
	work := func(handle func(db *memory.Store) ack.Handler) {
		db := memory.OpenWith(medium, &memory.Options{Clock: clock})
		gate, err := ack.NewGate(db, contract, ack.Options{})
		if err != nil {
			log.Fatal(err)
		}
		source := newBroker(ack.Message{ID: "1", Key: "order-42", Payload: []byte(`{"cents":1999}`), ReceiveCount: 1, PublishedAt: clock.now})
		source.once = true
		if err := gate.Run(context.Background(), source, handle(db)); !errors.Is(err, countersign.ErrClosed) {
			log.Fatal(err)
		}
		fmt.Println("the broker was told:", source.told["order-42"])
	}
	work(func(db *memory.Store) ack.Handler {
		return func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
			defer func() { _ = db.Close() }() // as if the process died here
			return charge(ctx, a)
		}
	})
	clock.now = clock.now.Add(time.Minute) // the reservation of the first worker has ended
	work(func(*memory.Store) ack.Handler { return charge })
	// Output:
	// the customer is charged
	// the broker was told: []
	// the provider is asked, and knows the charge: true
	// the broker was told: [ack]
}
