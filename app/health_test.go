package app_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func statusOf(t *testing.T, handler http.Handler) int {
	recorder := httptest.NewRecorder()
	handler.ServeHTTP(recorder, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
	return recorder.Code
}

func TestOnlyAlertsHaveLimits(t *testing.T) {
	for name, wait := range map[string]time.Duration{"late": 11 * time.Minute, "quarantined": time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			db := newStore(t)
			service := app.New(db, app.Options{Logger: new(journal).logger()})
			alerts := service.Alerts(observe.Limits{})
			_, err := mail.Record(t.Context(), db, "", nil)
			require.NoError(t, err)
			assert.Equal(t, http.StatusOK, statusOf(t, alerts), name)

			if name == "quarantined" {
				mail.Handle(service.Worker, func(context.Context, string, occurrence.Claimed) error { return occurrence.Never(errors.New("no")) })
				start(t, service)
			}
			time.Sleep(wait)
			assert.Equal(t, http.StatusServiceUnavailable, statusOf(t, alerts), name)
			for _, patient := range []observe.Limits{{Age: time.Hour}, {JobAge: time.Hour}, {Age: -1}} {
				assert.Equal(t, name == "late", statusOf(t, service.Alerts(patient)) == http.StatusOK, "%s: %+v", name, patient)
			}
			assert.Equal(t, http.StatusServiceUnavailable, statusOf(t, service.Alerts(observe.Limits{EffectAge: time.Hour})), name)
			assert.Equal(t, http.StatusServiceUnavailable, statusOf(t, service.Alerts(observe.Limits{FailedFlowsInARow: 10})), name)
			assert.Equal(t, http.StatusOK, statusOf(t, service.Health()), name)
		})
	}
}

func TestAlertsWithSomeLimitsKeepADefaultAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		service := app.New(db, app.Options{Logger: new(journal).logger()})
		require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "placed"}))
		time.Sleep(11 * time.Minute)

		assert.Equal(t, http.StatusServiceUnavailable, statusOf(t, service.Alerts(observe.Limits{JobAge: time.Hour})))
		assert.Equal(t, http.StatusServiceUnavailable, statusOf(t, service.Alerts(observe.Limits{JobAge: -1})))
		assert.Equal(t, http.StatusOK, statusOf(t, service.Alerts(observe.Limits{JobAge: time.Minute, EffectAge: time.Hour})))
	})
}

// A hangingStore ignores its context while it hangs, as a driver can.
type hangingStore struct {
	store.Wrapper
	reads atomic.Int64
	hangs atomic.Bool
}

func (h *hangingStore) ReadAnswer(ctx context.Context, handler, id string) (*once.Answered, error) {
	h.reads.Add(1)
	for h.hangs.Load() {
		time.Sleep(time.Second)
	}
	return h.Wrapper.ReadAnswer(ctx, handler, id)
}

func TestHealthFollowsTheStoreWithinSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &hangingStore{Wrapper: store.Wrap(newStore(t))}
		health := app.New(db, app.Options{}).Health()
		flood := func(want int) {
			began := time.Now()
			var probes sync.WaitGroup
			for range 20 {
				probes.Go(func() { assert.Equal(t, want, statusOf(t, health)) })
			}
			probes.Wait()
			assert.Less(t, time.Since(began), time.Second)
		}
		flood(http.StatusOK)
		assert.EqualValues(t, 1, db.reads.Load())

		db.hangs.Store(true)
		time.Sleep(time.Second)
		flood(http.StatusServiceUnavailable)
		flood(http.StatusServiceUnavailable)
		assert.EqualValues(t, 2, db.reads.Load())

		db.hangs.Store(false)
		time.Sleep(2 * time.Second)
		flood(http.StatusOK)
	})
}

// A coldStore needs two seconds to connect, and begins again if it is interrupted.
type coldStore struct {
	store.Wrapper
	isConnected atomic.Bool
}

func (c *coldStore) ReadAnswer(ctx context.Context, handler, id string) (*once.Answered, error) {
	if !c.isConnected.Load() {
		select {
		case <-time.After(2 * time.Second):
			c.isConnected.Store(true)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return c.Wrapper.ReadAnswer(ctx, handler, id)
}

func TestHealthOutlastsASlowConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		health := app.New(&coldStore{Wrapper: store.Wrap(newStore(t))}, app.Options{}).Health()
		assert.Equal(t, http.StatusServiceUnavailable, statusOf(t, health))
		time.Sleep(10 * time.Second)
		assert.Equal(t, http.StatusOK, statusOf(t, health))
	})
}

func TestOrderedJobRaisesTheAlarmWhenItWouldBeQuarantined(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		service := app.New(db, app.Options{Logger: new(journal).logger()})
		var attempts atomic.Int64
		kind := occurrence.Define[string]("sync", occurrence.JobOptions{Backoff: func(int) time.Duration { return 2 * time.Minute }})
		kind.Handle(service.Worker, func(context.Context, string, occurrence.Claimed) error {
			if attempts.Add(1) > 12 {
				return nil
			}
			return errors.New("status 503")
		})
		_, err := kind.Record(t.Context(), db, "", &occurrence.RecordOptions{OrderKey: "account"})
		require.NoError(t, err)
		start(t, service)
		alerts := service.Alerts(observe.Limits{Age: -1})
		time.Sleep(time.Minute)
		for failures := 1; failures <= 13; failures++ {
			require.EqualValues(t, failures, attempts.Load())
			assert.Equal(t, failures < 10 || failures == 13, statusOf(t, alerts) == http.StatusOK, "after attempt %d", failures)
			time.Sleep(2 * time.Minute)
		}
	})
}
