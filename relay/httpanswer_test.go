package relay_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type transport func(*http.Request) (*http.Response, error)

func (f transport) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// publisher returns one that uses no network.
func (f transport) publisher() *relay.HTTPPublisher {
	return &relay.HTTPPublisher{URL: "http://receiver.test/SECRET", Client: &http.Client{Transport: f}}
}

func TestHTTPPublisherUnderstandsIdempotencyHandler(t *testing.T) {
	var publisher relay.HTTPPublisher
	publish := func(id string) string { return judge(publisher.Publish(t.Context(), relay.Publication{ID: id})) }
	server := httptest.NewUnstartedServer(idempotency.Handler(memory.New(), func(w http.ResponseWriter, r *http.Request, _ *memory.Tx) error {
		switch r.Header.Get("Idempotency-Key") {
		case "refused":
			return once.Refuse(errors.New(strings.Repeat("<", 4000))) // in JSON, more than the publisher reads
		case "in-use", "also-in-use":
			assert.Equal(t, "pending", publish(r.Header.Get("Idempotency-Key")))
		case "own-409":
			w.WriteHeader(http.StatusConflict)
		case "own-422":
			w.WriteHeader(http.StatusUnprocessableEntity)
		}
		return nil
	}, idempotency.Options{Caller: idempotency.OneCaller, On4xx: idempotency.RollBackRows}))
	publisher.URL = "http://" + server.Listener.Addr().String() + "/idempotency/refused" // redaction must not hide the problem's type
	server.Start()
	defer server.Close()
	for id, want := range map[string][]string{
		"refused": {"rejected", "rejected"},
		"in-use":  {"applied", "applied"},
		"own-409": {"pending", "parked"},
		"own-422": {"parked", "parked"},
	} {
		assert.Equal(t, want, []string{publish(id), publish(id)}, id)
	}
	publisher.RejectedStatus = http.StatusUnprocessableEntity
	assert.Equal(t, "rejected", publish("own-422"))
	changed := publisher
	changed.URL += "?v=2"
	assert.Equal(t, "parked", judge(changed.Publish(t.Context(), relay.Publication{ID: "in-use"})))

	publisher.RejectedStatus = http.StatusConflict
	assert.Equal(t, "rejected", publish("own-409"))
	assert.Equal(t, "applied", publish("also-in-use"))
}

func TestTruncatedAnswerRejectsNothing(t *testing.T) {
	publisher := transport(func(*http.Request) (*http.Response, error) {
		return &http.Response{StatusCode: http.StatusUnprocessableEntity, Body: io.NopCloser(iotest.ErrReader(io.ErrUnexpectedEOF))}, nil
	}).publisher()
	publisher.RejectedStatus = http.StatusUnprocessableEntity
	assert.Equal(t, "pending", judge(publisher.Publish(t.Context(), relay.Publication{ID: "a"})))
}

func TestOnlyTheRejectedStatusRejects(t *testing.T) {
	for _, c := range []struct {
		rejected, answer int
		want             string
	}{
		{400, 400, "rejected"}, {402, 402, "rejected"}, {402, 422, "parked"}, {422, 404, "pending"},
		{200, 200, "parked"}, {503, 503, "parked"}, {-1, 204, "parked"}, // the option is malformed
	} {
		publisher := transport(func(*http.Request) (*http.Response, error) {
			return &http.Response{StatusCode: c.answer, Body: http.NoBody}, nil
		}).publisher()
		publisher.RejectedStatus = c.rejected
		assert.Equal(t, c.want, judge(publisher.Publish(t.Context(), relay.Publication{ID: "a"})), "%+v", c)
	}
}

func TestRelayWaitsForRetryAfter(t *testing.T) {
	for value, want := range map[string]time.Duration{
		"90":                            90 * time.Second,
		"Tue, 01 Jan 2030 13:00:00 GMT": time.Hour,
		"Tue, 01 Jan 2030 11:00:00 GMT": relay.FirstRetry,
		"99999999999999999999999":       24 * time.Hour,
		"0":                             relay.FirstRetry,
		"-5":                            relay.FirstRetry,
	} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			commit(t, db, "order", 0, durable.Intent{ID: "a"})
			var attempts []time.Time
			publisher := transport(func(*http.Request) (*http.Response, error) {
				attempts = append(attempts, time.Now())
				header := http.Header{"Retry-After": {value}, "Date": {"Tue, 01 Jan 2030 12:00:00 GMT"}}
				return &http.Response{StatusCode: http.StatusTooManyRequests, Header: header, Body: http.NoBody}, nil
			}).publisher()
			r := relay.New(db, publisher, relay.Options{})
			runFor(t, r, relay.FirstRetry/2)
			// Polling through a whole day is slow. An effect that was due too early shows when the relay is back.
			watched := min(want, time.Minute)
			time.Sleep(want - watched)
			runFor(t, r, watched+2*time.Second)
			require.GreaterOrEqual(t, len(attempts), 2, value)
			due := attempts[0].Add(want)
			assert.WithinRange(t, attempts[1], due, due.Add(2*time.Second), value)
		})
	}
}

func TestHTTPPublisherKeepsURLsOutOfErrors(t *testing.T) {
	check := func(publisher *relay.HTTPPublisher, id string) error {
		err := publisher.Publish(t.Context(), relay.Publication{ID: id})
		require.Error(t, err, id)
		for cause := err; cause != nil; cause = errors.Unwrap(cause) {
			assert.NotContains(t, cause.Error(), "SECRET", id)
		}
		return err
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		assert.Empty(t, r.Referer())
		redirect := func(to string) {
			w.Header().Set("Location", to)
			w.WriteHeader(http.StatusTemporaryRedirect)
		}
		user, password, _ := r.BasicAuth()
		switch id := r.Header.Get("Idempotency-Key"); {
		case id == "loop", strings.HasPrefix(id, "redirect") && r.URL.Path != "/SECRET5":
			redirect("/SECRET5")
		case id == "bad location":
			redirect("/SECRET6%zz")
		case strings.HasSuffix(id, "echo"):
			http.Error(w, fmt.Sprint("no route ", url.QueryEscape(r.RequestURI), r.URL.Query(), user, password), http.StatusNotFound)
		default:
			panic(http.ErrAbortHandler)
		}
	}))
	defer server.Close()
	host := server.Listener.Addr().String()
	publisher := &relay.HTTPPublisher{URL: "http://SECRET1:SECRET2@" + host + "/v1/SECRET3?key=a%2FSECRET4"}
	for _, id := range []string{"abort", "loop", "redirect and abort", "bad location"} {
		assert.ErrorContains(t, check(publisher, id), host)
	}
	for _, id := range []string{"echo", "redirect and echo"} {
		assert.ErrorContains(t, check(publisher, id), "no route")
	}
	for _, address := range []string{"http://user:SECRET/x@" + host, server.URL + "/SECRET\n", "SECRET:SECRET@" + host} {
		assert.NotContains(t, check(&relay.HTTPPublisher{URL: address}, "malformed").Error(), "secret")
	}
	quoting := transport(func(r *http.Request) (*http.Response, error) { return nil, fmt.Errorf("%s: %w", r.URL, io.EOF) })
	assert.ErrorIs(t, check(quoting.publisher(), "transport"), io.EOF)
}
