package snippets_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type Hook struct{ Customer, URL, Body string }

var (
	Endpoint = occurrence.NewLimit("endpoint", occurrence.LimitOptions{Concurrency: 2, PerKey: true})

	Webhook = occurrence.Define[Hook]("webhook", occurrence.JobOptions{
		Limits: []*occurrence.Limit{Endpoint}, Timeout: 10 * time.Second, Attempts: 20,
	}).WithLimitKey(func(h Hook) string { return h.Customer })
)

func retryAfter(header string) time.Duration {
	if at, err := http.ParseTime(header); err == nil {
		return time.Until(at)
	}
	seconds, _ := strconv.ParseInt(header, 10, 32)
	return time.Duration(seconds) * time.Second
}

func TestWebhooksOfTheGuideToCustomers(t *testing.T) {
	ctx := t.Context()
	var mu sync.Mutex
	var requests []string
	endpoints := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		body, _ := io.ReadAll(r.Body)
		requests = append(requests, string(body))
		if len(requests) == 1 {
			w.Header().Set("Retry-After", "120")
			w.WriteHeader(http.StatusTooManyRequests)
		}
	}))
	defer endpoints.Close()
	client := endpoints.Client()
	test := countersigntest.Memory(t)
	db := test.Open()
	service := app.New(db, app.Options{})

	Webhook.Handle(service.Worker, func(ctx context.Context, h Hook, job occurrence.Claimed) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, h.URL, strings.NewReader(h.Body))
		if err != nil {
			return occurrence.Never(err)
		}
		request.Header.Set("Idempotency-Key", job.GlobalID)
		response, err := client.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		switch {
		case response.StatusCode == http.StatusTooManyRequests:
			return Endpoint.Throttled(retryAfter(response.Header.Get("Retry-After")), nil)
		case response.StatusCode >= 300:
			return fmt.Errorf("the endpoint has answered %s", response.Status)
		}
		return nil
	})
	send := func(customer, body string) (sent []string) {
		_, err := Webhook.Record(ctx, db, Hook{Customer: customer, URL: endpoints.URL, Body: body}, nil)
		require.NoError(t, err)
		countersigntest.Work(t, service.Worker)
		mu.Lock()
		defer mu.Unlock()
		return append(sent, requests...)
	}

	require.NoError(t, db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		err := Endpoint.Configure(ctx, tx, occurrence.ConfigureLimitKey{Key: "acme", Concurrency: 10})
		return err
	}))
	send("acme", "a1")
	test.Advance(119 * time.Second)
	send("acme", "a2")
	assert.Equal(t, []string{"a1", "b1"}, send("bolt", "b1"))
	test.Advance(time.Second)
	assert.Equal(t, []string{"a1", "b1", "a2", "a3", "a1"}, send("acme", "a3"), "the throttled job goes to the back")

	assert.Zero(t, retryAfter(""))
	assert.Greater(t, retryAfter("99999999999999999999"), occurrence.MaxThrottle)
	assert.Positive(t, retryAfter(time.Now().Add(time.Hour).UTC().Format(http.TimeFormat)))
}
