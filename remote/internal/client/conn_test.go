package client_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
)

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func TestMalformedArgumentsAreErrorsOfTheFirstCall(t *testing.T) {
	clients := []*remote.Client{
		remote.NewClient(nil, address, remote.ClientOptions{Token: token + "\nX: y"}),
		remote.NewClient(nil, address, remote.ClientOptions{GRPC: true, JSON: true}),
	}
	for _, url := range []string{"", "jobs.test:8080", "grpc://jobs.test", "http://", "http://" + token + "@jobs.test", address + "?token=" + token, "http://" + token + " x"} {
		clients = append(clients, remote.NewClient(nil, url, remote.ClientOptions{}))
	}
	for _, c := range clients {
		_, err := invoice.Record(t.Context(), c, 1, nil)
		require.ErrorIs(t, err, countersign.ErrMalformed)
		assert.NotContains(t, err.Error(), token)
		assert.NoError(t, c.Close())
	}
}

func TestRequestAndContextAreCheckedWithoutACall(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := w.client.ClaimOccurrences(ended, occurrence.ClaimOccurrences{})
		assert.ErrorIs(t, err, countersign.ErrMalformed, "the request comes first")
		_, err = w.client.ClaimOccurrences(ended, occurrence.ClaimOccurrences{Worker: "w"})
		assert.ErrorAs(t, err, new(*store.NotTakenError))
		_, err = w.client.ReadTriggers(nil, trigger.ReadTriggers{}) //nolint:staticcheck // the mistake under test
		assert.ErrorIs(t, err, countersign.ErrMalformed)
		for _, c := range []*remote.Client{nil, {}} {
			_, err = c.ReadTriggers(t.Context(), trigger.ReadTriggers{})
			assert.ErrorIs(t, err, countersign.ErrClosed)
		}
		assert.Empty(t, w.server.seen())
	})
}

func TestURLsWithAPrefixOrASlashWork(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		w.options.Token = token + "\n"
		for _, path := range []string{"/", "/api", "/api/", "/api/countersign.v1.Store/"} {
			_, err := w.newClient(&http.Client{Transport: w.transport()}, address+path, w.options).Capabilities(t.Context())
			assert.NoError(t, err, path)
		}
	})
}

func TestWrongURLOrTokenIsRefusedAtOnce(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		wrongURL := w.newClient(&http.Client{Transport: w.transport()}, address+"/wrong", w.options)
		_, err := invoice.Record(t.Context(), wrongURL, 1, nil)
		require.ErrorIs(t, err, countersign.ErrRefused)
		assert.NotErrorIs(t, err, countersign.ErrMalformed, "a consumer would reject its message")
		assert.ErrorContains(t, err, "/wrong has answered with HTTP status 404")

		w.options.Token = "a-wrong-token-of-the-tests"
		wrongToken := w.newClient(&http.Client{Transport: w.transport()}, address, w.options)
		_, err = invoice.Record(t.Context(), wrongToken, 1, nil)
		require.ErrorAs(t, err, new(*remote.UnauthenticatedError))
		assert.NotContains(t, err.Error(), w.options.Token)

		worker := newWorker(wrongToken)
		invoice.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return nil })
		assert.ErrorAs(t, worker.Run(t.Context()), new(*remote.UnauthenticatedError))

		worker = newWorker(wrongURL)
		invoice.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return nil })
		_, err = worker.RunDue(t.Context())
		require.ErrorIs(t, err, countersign.ErrRetryable, "a balancer that is starting answers the same")
		assert.ErrorContains(t, err, "/wrong has answered with HTTP status 404")
	})
}

func TestAnswerOfAProxyProvesNothing(t *testing.T) {
	for _, status := range []int{http.StatusBadRequest, http.StatusUnauthorized, http.StatusNotFound, http.StatusTooManyRequests, http.StatusServiceUnavailable} {
		inWorld(t, func(t *testing.T, w *world) {
			w.server.intercept("RecordOccurrences", fail(status))
			w.server.intercept("ReadTriggers", fail(status))
			_, err := invoice.Record(t.Context(), w.client, 1, nil)
			assert.Equal(t, countersign.ErrUnknownOutcome, countersign.KindOf(err), status)
			_, err = w.client.ReadTriggers(t.Context(), trigger.ReadTriggers{})
			assert.Equal(t, countersign.ErrRetryable, countersign.KindOf(err), status)
		})
	}
}

func TestRequestWithoutAConnectionIsRetryable(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		w.net.target.Store(nil)
		_, err := w.client.AppendEvents(t.Context(), anAppend(1))
		assert.Equal(t, countersign.ErrRetryable, countersign.KindOf(err))
		assert.ErrorContains(t, err, address)
	})
}

func TestRedirectIsNotFollowed(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.server.intercept("AppendEvents", func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			http.Redirect(w, r, "http://other.jobs.test/Elsewhere", http.StatusTemporaryRedirect)
		})
		w.server.intercept("ReadTriggers", func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			http.Redirect(w, r, "http://other.jobs.test/Elsewhere", http.StatusFound)
		})
		_, err := w.client.AppendEvents(t.Context(), anAppend(1))
		assert.ErrorContains(t, err, "redirects are not followed")
		_, err = w.client.ReadTriggers(t.Context(), trigger.ReadTriggers{})
		assert.ErrorContains(t, err, "redirects are not followed")
		assert.Zero(t, w.server.count("Elsewhere"))
	})
}

func TestCallToADeadPeerEnds(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		calls := map[string]func() error{
			"write": func() error { _, err := w.client.AppendEvents(t.Context(), anAppend(1)); return err },
			"poll": func() error {
				_, err := w.client.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "w", Wait: time.Hour})
				return err
			},
			"stream": func() (last error) {
				for _, last = range w.client.ObserveOccurrences(t.Context(), occurrence.ObserveOccurrences{}) {
				}
				return last
			},
		}
		for name, call := range calls {
			_, err := w.client.Capabilities(t.Context())
			require.NoError(t, err, name)
			w.net.halfOpen()
			began := time.Now()
			err = call()
			assert.LessOrEqual(t, time.Since(began), time.Minute, name)
			assert.NotErrorIs(t, err, context.DeadlineExceeded, "the caller's context has not ended")
			assert.Equal(t, name == "stream", countersign.KindOf(err) == countersign.ErrRetryable, "%s: %v", name, err) //nolint:errorlint // the kind itself
			pass(time.Minute)
		}
	})
}

func TestTimeoutsOfTheHTTPClientCutNoPollAndNoStream(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		transport := w.transport()
		transport.ResponseHeaderTimeout = 500 * time.Millisecond
		transport.MaxConnsPerHost = 1
		c := w.newClient(&http.Client{Transport: transport, Timeout: 500 * time.Millisecond}, address, w.options)
		w.work(c, invoice, succeed)
		snapshots := 0
		for _, err := range c.ObserveOccurrences(t.Context(), occurrence.ObserveOccurrences{}) {
			require.NoError(t, err)
			if snapshots++; snapshots == 20 {
				break
			}
		}
		assert.Equal(t, 1, w.server.count("Attend"))
		assert.Equal(t, 1, w.server.count("ClaimOccurrences"))

		w.record(invoice, "1") // so that the reply has a body
		w.holdReplies("ReadTriggers")
		_, err := c.ReadTriggers(t.Context(), trigger.ReadTriggers{})
		assert.ErrorContains(t, err, "has not answered within 500ms")
		assert.Equal(t, 1, transport.MaxConnsPerHost, "the user's transport was changed")
	})
}

func TestConcurrentCallsKeepTheirConnections(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.net.lag.Store(int64(time.Millisecond))
		for range 5 {
			var calls sync.WaitGroup
			for range occurrence.DefaultConcurrency {
				calls.Go(func() {
					_, err := w.client.Capabilities(t.Context())
					assert.NoError(t, err)
				})
			}
			calls.Wait()
			pass(time.Second)
		}
		dialled, _ := w.net.count()
		assert.Equal(t, occurrence.DefaultConcurrency, dialled)
	})
}

func TestRoundTripperCanSetTheToken(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		inner := w.transport()
		var current atomic.Value
		rotating := roundTripper(func(r *http.Request) (*http.Response, error) {
			r = r.Clone(r.Context())
			r.Header.Set("Authorization", fmt.Sprint("Bearer ", current.Load()))
			return inner.RoundTrip(r)
		})
		c := w.newClient(&http.Client{Transport: rotating}, address, remote.ClientOptions{})
		_, err := c.Capabilities(t.Context())
		require.ErrorAs(t, err, new(*remote.UnauthenticatedError))
		current.Store(token)
		w.record(invoice, "1")
		w.work(c, invoice, succeed)
		assert.Equal(t, occurrence.Completed, w.read(invoice, "1").State)
	})
}

func TestHeadersOfAUsersOwnCallAreNotSent(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.server.intercept("ReadCapabilities", func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			assert.Empty(t, r.Header.Get("Api-Key"))
			next.ServeHTTP(w, r)
		})
		ctx, info := connect.NewClientContext(t.Context())
		info.RequestHeader().Set("Api-Key", "for another service")
		_, err := w.client.Capabilities(ctx)
		assert.NoError(t, err)
	})
}

func TestCloseEndsWorkersAndObservers(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		worker := newWorker(w.client)
		invoice.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return nil })
		var running sync.WaitGroup
		running.Go(func() { assert.ErrorIs(t, worker.Run(t.Context()), countersign.ErrClosed) })
		running.Go(func() {
			var last error
			for _, last = range w.client.ObserveOccurrences(t.Context(), occurrence.ObserveOccurrences{}) {
			}
			assert.ErrorIs(t, last, countersign.ErrClosed)
		})
		pass(time.Second)
		closedAt := time.Now()
		require.NoError(t, w.client.Close())
		running.Wait()
		assert.Less(t, time.Since(closedAt), time.Second)
		pass(time.Second)
		_, open := w.net.count()
		assert.Zero(t, open)
	})
}

// This test has real sockets, for the clients whose dialer it can't replace.
func TestUsualHTTPClientsSpeakEachProtocol(t *testing.T) {
	db := memory.New()
	defer db.Close()
	caller := remote.Caller{Name: "billing", Scopes: []countersign.Scope{countersign.DefaultScope()}, Rights: []remote.Right{remote.Record, remote.Work, remote.Define}}
	_, handler, err := remote.NewHandler(db, remote.Options{Authenticate: remote.Tokens(map[string]remote.Caller{token: caller}), Logger: quiet})
	require.NoError(t, err)
	defer handler.Close()

	plain := httptest.NewUnstartedServer(handler)
	plain.Config.Protocols = &http.Protocols{}
	plain.Config.Protocols.SetHTTP1(true)
	plain.Config.Protocols.SetUnencryptedHTTP2(true)
	plain.Start()
	defer plain.Close()
	secure := httptest.NewUnstartedServer(handler)
	secure.EnableHTTP2 = true
	secure.TLS = &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	secure.StartTLS()
	defer secure.Close()
	roots := secure.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs
	ownTLS := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	offersHTTP2 := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, NextProtos: []string{"h2"}}}} // as after its first use

	for i, way := range []struct {
		client *http.Client
		url    string
	}{{nil, plain.URL}, {http.DefaultClient, plain.URL}, {secure.Client(), secure.URL}, {ownTLS, secure.URL}, {offersHTTP2, secure.URL}} {
		for _, o := range []remote.ClientOptions{{Token: token}, {Token: token, JSON: true}, {Token: token, GRPC: true}} {
			c := remote.NewClient(way.client, way.url, o)
			_, err := invoice.Record(t.Context(), c, 1, nil)
			require.NoError(t, err, "%d %+v", i, o)
			worker := newWorker(c)
			invoice.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return nil })
			handled, err := worker.RunDue(t.Context())
			require.NoError(t, err, "%d %+v", i, o)
			assert.Len(t, handled.Done, 1)
			require.NoError(t, c.Close())
		}
	}

	onlyHTTP1 := httptest.NewServer(handler)
	defer onlyHTTP1.Close()
	_, err = remote.NewClient(nil, onlyHTTP1.URL, remote.ClientOptions{Token: token, GRPC: true}).Capabilities(t.Context())
	assert.ErrorContains(t, err, "gRPC needs HTTP/2")
}
