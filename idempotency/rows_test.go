package idempotency_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

var policies = []idempotency.RowPolicy{idempotency.RollBackRows, idempotency.CommitRows}

// wrappers are the two ways to protect a handler.
var wrappers = map[string]func(routers.Database, http.HandlerFunc, idempotency.Options) http.Handler{
	"Handler": func(db routers.Database, handle http.HandlerFunc, o idempotency.Options) http.Handler {
		return idempotency.Handler(db, func(w http.ResponseWriter, r *http.Request, _ once.Tx) error {
			handle(w, r)
			return nil
		}, o)
	},
	"Middleware": func(db routers.Database, handle http.HandlerFunc, o idempotency.Options) http.Handler {
		return idempotency.Middleware(db, o)(handle)
	},
}

// A fate is what a request leaves behind.
type fate string

const (
	nothingKept  fate = "nothing"
	responseKept fate = "the response"
	allKept      fate = "the response and the rows"
)

func TestWhatA4xxKeeps(t *testing.T) {
	type calls []func(context.Context) bool
	keep, rollBack := idempotency.KeepRows, idempotency.Rollback
	cases := []struct {
		status int
		calls  calls
		retry  []int
		// The fates are those with RollBackRows and with CommitRows.
		rollingBack, committing fate
	}{
		{402, nil, nil, responseKept, allKept},
		{402, calls{keep}, nil, allKept, allKept},
		{402, calls{rollBack}, nil, responseKept, responseKept},
		{402, calls{rollBack, keep}, nil, responseKept, responseKept},
		{402, calls{keep, rollBack}, nil, responseKept, responseKept},
		{408, nil, nil, nothingKept, nothingKept},
		{425, nil, nil, nothingKept, nothingKept},
		{429, nil, nil, nothingKept, nothingKept},
		{429, calls{keep}, nil, allKept, allKept},
		{429, calls{rollBack}, nil, nothingKept, nothingKept},
		{429, nil, []int{}, responseKept, allKept},
		{423, nil, []int{423}, nothingKept, nothingKept},
		{500, calls{keep}, nil, nothingKept, nothingKept},
		{201, calls{keep}, nil, allKept, allKept},
	}
	for backend, open := range registries {
		t.Run(backend, func(t *testing.T) {
			names := open(t)
			for i, c := range cases {
				for wrapper, wrap := range wrappers {
					for _, policy := range policies {
						name := fmt.Sprintf("%d,%s,%s", i, wrapper, policy)
						o := quiet
						o.On4xx = policy
						o.RetryStatuses = c.retry
						h := wrap(names.db, func(w http.ResponseWriter, r *http.Request) {
							assert.NoError(t, names.add(r.Context(), name))
							for _, call := range c.calls {
								assert.True(t, call(r.Context()))
							}
							w.WriteHeader(c.status)
						}, o)
						want := c.committing
						if policy == idempotency.RollBackRows {
							want = c.rollingBack
						}
						assert.Equal(t, want, fateOf(t, names, h, name, c.status), name)
					}
				}
			}
		})
	}
}

// A response is replayed because it was stored, whatever the options say today.
func TestStoredRetryStatusIsReplayed(t *testing.T) {
	names := registries["sqlite"](t)
	refuse := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTooManyRequests) }
	for wrapper, wrap := range wrappers {
		key := `"key of ` + wrapper + `"`
		o := quiet
		o.On4xx, o.RetryStatuses = idempotency.CommitRows, []int{}
		post(wrap(names.db, refuse, o), key, "")

		o.RetryStatuses = nil
		retry := post(wrap(names.db, refuse, o), key, "")
		assert.Equal(t, http.StatusTooManyRequests, retry.Code, wrapper)
		assert.Equal(t, "true", retry.Header().Get(replayed), wrapper)
	}
}

// fateOf sends a request twice, and checks that both get the status.
func fateOf(t *testing.T, names registry, h http.Handler, key string, status int) fate {
	t.Helper()
	before := names.count()
	key = `"key of ` + key + `"`
	assert.Equal(t, status, post(h, key, "").Code, key)
	retry := post(h, key, "")
	assert.Equal(t, status, retry.Code, key)
	switch rows, isStored := names.count()-before, retry.Header().Get(replayed) == "true"; {
	case rows == 1 && isStored:
		return allKept
	case rows == 0 && isStored:
		return responseKept
	case rows == 0:
		return nothingKept
	default:
		return fate(fmt.Sprint(rows, " rows, stored: ", isStored))
	}
}

// A handler that answers every database error with 400 must not make a deadlock or a conflict final.
func TestRefusalOfAnAbortedTransactionIsNotStored(t *testing.T) {
	names := registries["postgres"](t)
	for wrapper, wrap := range wrappers {
		for _, policy := range policies {
			for _, keepsRows := range []bool{false, true} {
				name := fmt.Sprintf("%s,%s,%t", wrapper, policy, keepsRows)
				o := quiet
				o.On4xx = policy
				h := wrap(names.db, func(w http.ResponseWriter, r *http.Request) {
					assert.NoError(t, names.add(r.Context(), name))
					assert.Error(t, names.add(r.Context(), name))
					if keepsRows {
						idempotency.KeepRows(r.Context())
					}
					w.WriteHeader(http.StatusBadRequest)
				}, o)
				assert.Equal(t, nothingKept, fateOf(t, names, h, name, http.StatusBadRequest), name)
			}
		}
	}
}

func TestErrorOverrulesKeepRows(t *testing.T) {
	db, orders := openShop(t)
	for _, err := range []error{errors.New("outage"), once.Refuse(errors.New("wrong PIN"))} {
		var log bytes.Buffer
		post(route(db, insert(func(_ http.ResponseWriter, r *http.Request) error {
			idempotency.KeepRows(r.Context())
			return err
		}), logTo(&log)), "key", "")
		assert.Zero(t, orders())
		assert.Contains(t, log.String(), "KeepRows has no effect")
	}
}

func TestKeepRowsNeedsARunningHandler(t *testing.T) {
	var ended context.Context
	routers.Post(behind(memory.New(), func(_ http.ResponseWriter, r *http.Request) { ended = r.Context() }, quiet), "/orders/1")
	assert.False(t, slices.ContainsFunc([]context.Context{ended, t.Context()}, idempotency.KeepRows))
}
