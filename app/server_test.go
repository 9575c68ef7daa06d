package app_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/observe"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// bodyOf calls the handler that a running service has given to a server.
func bodyOf(t *testing.T, server *http.Server, path string) string {
	recorder := httptest.NewRecorder()
	server.Handler.ServeHTTP(recorder, httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil))
	return recorder.Body.String()
}

func TestWorkerServesOnlyProbesAndItsAdminServer(t *testing.T) {
	const refusal = "has the role worker"
	for _, role := range []app.Role{app.Web, app.Worker, app.Both} {
		service := app.New(newStore(t), app.Options{Role: role, Keep: app.Forever})
		mux := http.NewServeMux()
		mux.Handle("GET /ready", service.Health())
		mux.Handle("GET /alerts", service.Alerts(observe.Limits{}))
		mux.HandleFunc("GET /orders", func(http.ResponseWriter, *http.Request) {})
		api, apiURL := newServer(mux)
		otherRouter, otherURL := newServer(http.HandlerFunc(mux.ServeHTTP))
		admin, adminURL := newServer(mux)
		service.Serve(api)
		service.Serve(otherRouter)
		service.ServeAdmin(admin)
		stop := start(t, service)

		want := map[bool]int{false: http.StatusOK, true: http.StatusServiceUnavailable}[role == app.Worker]
		assert.Equal(t, want, get(t.Context(), apiURL()+"/orders"), role)
		assert.Equal(t, want, get(t.Context(), otherURL()+"/orders"), role)
		assert.Equal(t, http.StatusOK, get(t.Context(), adminURL()+"/orders"), role)
		assert.Equal(t, role == app.Worker, strings.Contains(bodyOf(t, api, "/orders"), refusal), role)
		assert.NotContains(t, bodyOf(t, api, "/ready"), refusal)
		assert.Contains(t, bodyOf(t, api, "/alerts"), `"healthy"`)
		assert.NotContains(t, bodyOf(t, otherRouter, "/readyz"), refusal)
		require.NoError(t, stop())
		assert.Equal(t, 10*time.Second, api.ReadHeaderTimeout)
	}
}

func TestSlowRequestsAreCancelledAtTheStop(t *testing.T) {
	for name, watchesContext := range map[string]bool{"a stream": true, "a handler that hangs": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var log journal
			service := app.New(newStore(t), app.Options{Keep: app.Forever, StopTimeout: time.Millisecond, Logger: log.logger()})
			began := make(chan struct{})
			server, url := newServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				close(began)
				if watchesContext {
					<-r.Context().Done()
				} else {
					<-t.Context().Done()
				}
			}))
			service.Serve(server)
			stop := start(t, service)
			go get(t.Context(), url())
			<-began
			if err := stop(); watchesContext {
				require.NoError(t, err)
			} else {
				require.ErrorAs(t, err, new(*app.OverrunError))
			}
			log.requireOne(t, "StopTimeout", "requests=1")
		})
	}
}

func TestUnusedConnectionIsClosedAtTheStop(t *testing.T) {
	service := app.New(newStore(t), app.Options{Keep: app.Forever})
	server, url := newServer(http.NotFoundHandler())
	server.ReadHeaderTimeout = time.Hour // or that would close it
	accepted := make(chan struct{})
	server.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			close(accepted)
		}
	}
	service.Serve(server)
	start(t, service)
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", strings.TrimPrefix(url(), "http://"))
	require.NoError(t, err)
	defer conn.Close()
	<-accepted

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_ = server.Shutdown(ended) // it looks at the connections once, and closes only idle ones itself
	_, err = conn.Read(make([]byte, 1))
	assert.ErrorIs(t, err, io.EOF)
}

func TestServerWithACertificateServesTLS(t *testing.T) {
	donor := httptest.NewTLSServer(nil)
	defer donor.Close()
	service := app.New(newStore(t), app.Options{Keep: app.Forever})
	server, url := newServer(http.NotFoundHandler())
	server.TLSConfig = donor.TLS.Clone()
	service.Serve(server)
	stop := start(t, service)

	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, strings.Replace(url(), "http", "https", 1), nil)
	require.NoError(t, err)
	response, err := donor.Client().Do(request)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	assert.Equal(t, http.StatusNotFound, response.StatusCode)
	require.NoError(t, stop())
}

func TestLimitTurnsAwayOnlyTheExcess(t *testing.T) {
	const limit = 3
	hasBegun := make(chan struct{}, limit+1)
	mayEnd := make(chan struct{})
	handler := app.LimitRequests(limit, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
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

func TestLimitRequestsRefusesMistakes(t *testing.T) {
	for limit, next := range map[int]http.Handler{0: http.NotFoundHandler(), -1: http.NotFoundHandler(), 1: nil} {
		func() {
			defer func() { assert.IsType(t, new(countersign.MalformedError), recover()) }()
			app.LimitRequests(limit, next)
		}()
	}
}
