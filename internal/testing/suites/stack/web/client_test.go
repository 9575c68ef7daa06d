package web_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/hashicorp/go-retryablehttp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newClient returns a client that does not pause. It keeps no connection, because net/http would retry on one itself.
func newClient() *retryablehttp.Client {
	client := retryablehttp.NewClient()
	client.Logger = nil
	client.HTTPClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	client.Backoff = func(_, _ time.Duration, _ int, _ *http.Response) time.Duration { return 0 }
	return client
}

// capture sends a request without parameters. This client sends its empty body in chunks.
func capture(t *testing.T, client *retryablehttp.Client, server *httptest.Server) (status int) {
	request, err := retryablehttp.NewRequestWithContext(t.Context(), http.MethodPost, server.URL+"/capture", []byte{})
	require.NoError(t, err)
	request.Header.Set("Idempotency-Key", "key")
	response, err := client.Do(request)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	return response.StatusCode
}

func TestClientRetriesAfterAFailureAndALostResponse(t *testing.T) {
	shop := routers.NewShop(t)
	var requests atomic.Int32
	service := idempotency.Middleware(shop.DB, routers.Quiet)(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		assert.EqualValues(t, -1, r.ContentLength)
		assert.NoError(t, shop.Insert(r.Context()))
		if requests.Load() == 1 {
			w.WriteHeader(http.StatusBadGateway)
		}
	}))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if requests.Add(1) == 2 {
			service.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		service.ServeHTTP(w, r)
	}))
	defer server.Close()
	assert.Equal(t, http.StatusOK, capture(t, newClient(), server))
	assert.EqualValues(t, 3, requests.Load())
	assert.Equal(t, 1, shop.Orders(t))
}

func TestClientMustBeToldToRetryA409(t *testing.T) {
	shop := routers.NewShop(t)
	hasBegun, mayEnd := make(chan struct{}), make(chan struct{})
	service := idempotency.Middleware(shop.DB, routers.Quiet)(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		assert.NoError(t, shop.Insert(r.Context()))
		close(hasBegun)
		<-mayEnd
	}))
	server := httptest.NewServer(service)
	defer server.Close()
	var first sync.WaitGroup
	first.Go(func() {
		r := httptest.NewRequest(http.MethodPost, "/capture", nil)
		r.Header.Set("Idempotency-Key", "key")
		service.ServeHTTP(httptest.NewRecorder(), r)
	})
	<-hasBegun

	client := newClient()
	assert.Equal(t, http.StatusConflict, capture(t, client, server))
	client.CheckRetry = func(ctx context.Context, response *http.Response, err error) (bool, error) {
		if err == nil && response.Header.Get("Retry-After") != "" {
			close(mayEnd)
			first.Wait()
			return true, nil
		}
		return retryablehttp.DefaultRetryPolicy(ctx, response, err)
	}
	assert.Equal(t, http.StatusOK, capture(t, client, server))
	assert.Equal(t, 1, shop.Orders(t))
}
