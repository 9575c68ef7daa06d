package idempotency_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A fleet is processes on one database. Each responds with the number of runs in all of them.
type fleet struct {
	db   routers.Database
	runs atomic.Int64
}

// start returns a process whose router finds the pattern for every request.
func (f *fleet) start(pattern string) func(key string) string { return f.startAt("/orders/1", pattern) }

func (f *fleet) startAt(url, pattern string) func(key string) string {
	h := idempotency.Handler(f.db, func(w http.ResponseWriter, _ *http.Request, _ once.Tx) error {
		_, err := fmt.Fprint(w, "run ", f.runs.Add(1))
		return err
	}, quiet)
	return func(key string) string {
		r := newRequest(key, url, "")
		r.Pattern = pattern
		return routers.Summary(serve(h, r))
	}
}

// startReleased is start for a release that knows only the route's own name.
func (f *fleet) startReleased(t *testing.T, pattern string) func(key string) string {
	return f.startReleasedAt(t, "/orders/1", pattern)
}

func (f *fleet) startReleasedAt(t *testing.T, url, pattern string) func(key string) string {
	type response struct {
		Status int         `json:"status"`
		Header http.Header `json:"header"`
		Body   []byte      `json:"body"`
	}
	return func(key string) string {
		m := once.Message{Handler: "POST " + pattern, ID: `"" ` + key, Body: fmt.Appendf(nil, "%q \"\"\n", url), PublishedNow: true}
		stored, err := once.Do(t.Context(), f.db, m, func(context.Context, once.Tx) (response, error) {
			return response{http.StatusOK, http.Header{}, fmt.Append(nil, "run ", f.runs.Add(1))}, nil
		})
		require.NoError(t, err)
		require.NotNil(t, stored.Header)
		return fmt.Sprint(stored.Status, " ", string(stored.Body))
	}
}

func TestWhichPatternsShareTheirKeys(t *testing.T) {
	f := &fleet{db: routers.Any(memory.New())}
	for i, same := range [][]string{
		{"/orders/{id}", "POST /orders/{order}", "/orders/:id"},
		{"/orders/{id}/{$}", "/orders/{order}/{$}"},
		{"/orders/{id}/"},
		{"/orders/{rest...}", "/orders/{path...}", "/orders/*", "/orders/*path"},
		{"/{a}/{b}", "/{b}/{a}"},
		{"/orders/{a}-{b}", "/orders/{c}-{d}"},
		{"/orders/{id:[0-9]{1,3}}", "/orders/{n:[0-9]{1,3}}"},
		{"/orders/{id:[a-z]+}"},
		{"/orders/{id}:cancel", "/orders/{order}:cancel"},
		{"/orders/{id}:ship"},
		{"/orders:cancel"},
		{"/orders:ship"},
		{`/orders/:id\:cancel`, `/orders/:order\:cancel`},
		{`/orders/:id\:ship`},
		{"example.com/orders/{id}", "example.com/orders/{order}"},
		{"/orders/{open"},
	} {
		for _, pattern := range same { // each group has a URL of its own, or a link would join it to the others
			assert.Equal(t, fmt.Sprint("200 run ", i+1), f.startAt(fmt.Sprint("/orders/", i), pattern)("key"), pattern)
		}
	}
}

func TestRenamedVariableKeepsItsKeys(t *testing.T) {
	for name, open := range registries {
		t.Run(name, func(t *testing.T) {
			f := &fleet{db: open(t).db}
			released := f.startReleased(t, "/orders/{a}")
			assert.Equal(t, "200 run 1", f.startReleased(t, "/orders/{a}/lines")("before"))
			assert.Equal(t, "200 run 2", released("before"))

			// The deployment that brings this release also renames the variable.
			processes := []func(string) string{f.start("/orders/{b}"), f.start("/orders/{c}"), f.start("/orders/{a}")}
			for i, first := range processes {
				assert.Equal(t, "200 run 2", first("before"))
				key, want := fmt.Sprint(i), fmt.Sprint("200 run ", i+3)
				assert.Equal(t, want, first(key))
				for _, other := range processes {
					assert.Equal(t, want, other(key))
				}
			}
			assert.Equal(t, "200 run 3", f.startReleased(t, "/orders/{b}")("0"))
			assert.Equal(t, "200 run 5", released("2"))
			assert.Equal(t, "200 run 6", f.startReleased(t, "/orders/{b}")("beside"))
			assert.Equal(t, "200 run 6", processes[0]("beside"))
		})
	}
}

func TestKeysOfSeveralEarlierNamesAreFound(t *testing.T) {
	f := &fleet{db: routers.Any(memory.New())}
	patterns := []string{"/orders/{a}", "/orders/{b}"}
	for _, pattern := range patterns {
		f.startReleased(t, pattern)(pattern)
	}
	for _, pattern := range []string{"/orders/{b}", "/orders/{a}", "/orders/{c}"} {
		process := f.start(pattern)
		for i, key := range append(patterns, "new") {
			assert.Equal(t, fmt.Sprint("200 run ", i+1), process(key), pattern)
		}
	}
}

func TestDifferentNamesRunARequestOnce(t *testing.T) {
	for name, open := range registries {
		t.Run(name, func(t *testing.T) {
			f := &fleet{db: open(t).db}
			processes := []func(string) string{f.start("/orders/{a}"), f.start("/orders/{b}"), f.start("/orders/{c}")}
			for key := range 5 { // the first also races for the list of names
				responses := make([]string, len(processes))
				var wg sync.WaitGroup
				for i, process := range processes {
					wg.Go(func() { responses[i] = process(fmt.Sprint(key)) })
				}
				wg.Wait()
				assert.Regexp(t, "^200 run", responses[0])
				assert.Equal(t, []string{responses[0], responses[0], responses[0]}, responses)
			}
		})
	}
}

// counting counts the calls to a store.
type counting struct {
	routers.Database
	calls int
}

type countingTx struct {
	once.Tx
	calls *int
}

func (c *counting) InTx(ctx context.Context, body func(context.Context, once.Tx) error) error {
	c.calls++
	return c.Database.InTx(ctx, func(ctx context.Context, tx once.Tx) error { return body(ctx, countingTx{tx, &c.calls}) })
}

func (c countingTx) LockMessage(ctx context.Context, key once.Key) (*once.Record, error) {
	*c.calls++
	return c.Tx.LockMessage(ctx, key)
}

func (c countingTx) RecordAnswer(ctx context.Context, r once.Record) error {
	*c.calls++
	return c.Tx.RecordAnswer(ctx, r)
}

// A wrapper sees a transaction, a lock for the route and two for the URL, the response and its link.
func TestOnlyRenamedRoutesPayForEachRequest(t *testing.T) {
	db := &counting{Database: routers.Any(memory.New())}
	f := &fleet{db: db}
	for _, c := range []struct {
		pattern      string
		first, later int
	}{{"/orders", 6, 6}, {"/orders/{id}", 9, 6}, {"/orders/{order}", 10, 8}} {
		process := f.start(c.pattern)
		for i, want := range []int{c.first, c.later} {
			db.calls = 0
			process(fmt.Sprint(c.pattern, i))
			assert.Equal(t, want, db.calls, c.pattern)
		}
	}
}

func TestRenamedRouteIsPrunedAndErased(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	f := &fleet{db: routers.Any(db)}
	f.start("/orders/{a}")("first")
	f.start("/orders/{b}")("old")
	test.Advance(2 * time.Hour)
	_, err := retention.PruneAll(t.Context(), db, retention.Policy{Answers: time.Hour}, nil)
	require.NoError(t, err)
	found, err := db.FindAnswers(t.Context(), []string{`"" first`, `"" old`, "POST /orders/{}"})
	require.NoError(t, err)
	require.Len(t, found, 1)
	assert.JSONEq(t, `["POST /orders/{a}"]`, string(found[0].Answer), "the names are stored format, and are kept")
	assert.Equal(t, "200 run 3", f.start("/orders/{b}")("old"))

	_, err = db.EraseAnswer(t.Context(), once.EraseAnswer{Handler: "POST /orders/{b}", ID: `"" old`, Operator: "ann"})
	require.NoError(t, err)
	require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error { // pruning was interrupted
		key := once.Key{Handler: "POST /orders/{a}", ID: `"" half`, BodySum: sha256.Sum256([]byte("\"/orders/1\" \"\"\n"))}
		return tx.RecordAnswer(ctx, once.Record{Key: key, Answer: []byte(`{"countersign:answeredBy":"POST /orders/{b}"}`)})
	}))
	for _, pattern := range []string{"/orders/{a}", "/orders/{b}", "/orders/{c}"} {
		assert.Regexp(t, "^410 ", f.start(pattern)("old"), pattern)
		assert.Regexp(t, "^410 ", f.start(pattern)("half"), pattern)
	}
}

func TestErasingALinkErasesItsResponse(t *testing.T) {
	db := memory.New()
	f := &fleet{db: routers.Any(db)}
	f.start("/orders/{a}")("first")
	f.start("/orders/{b}")("key")
	_, err := db.EraseAnswer(t.Context(), once.EraseAnswer{Handler: "POST /orders/{a}", ID: `"" key`, Operator: "ann"})
	require.NoError(t, err)
	assert.Regexp(t, "^410 ", f.start("/orders/{b}")("key"))
}
