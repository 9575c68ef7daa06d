package snippets_test

import (
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
)

// limitRequests answers with status 503 while too many requests are under way.
func limitRequests(limit int, next http.Handler) http.Handler {
	slots := make(chan struct{}, limit)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			next.ServeHTTP(w, r)
		default:
			w.Header().Set("Retry-After", "1")
			http.Error(w, "the service is busy", http.StatusServiceUnavailable)
		}
	})
}

func TestLimitTurnsAwayOnlyTheExcess(t *testing.T) {
	const limit = 3
	hasBegun := make(chan struct{}, limit+1)
	mayEnd := make(chan struct{})
	handler := limitRequests(limit, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		hasBegun <- struct{}{}
		<-mayEnd
	}))
	post := func() *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/orders", nil))
		return w
	}
	var requests sync.WaitGroup
	for range limit {
		requests.Go(func() { assert.Equal(t, http.StatusOK, post().Code) })
		<-hasBegun
	}
	excess := post()
	assert.Equal(t, http.StatusServiceUnavailable, excess.Code)
	assert.Equal(t, "1", excess.Header().Get("Retry-After"))
	close(mayEnd)
	requests.Wait()
	assert.Equal(t, http.StatusOK, post().Code)
}
