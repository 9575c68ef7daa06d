package countersigntest_test

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func quietService(db store.Backend, publish relay.PublisherFunc) *app.Service {
	return app.New(db, app.Options{Logger: slog.New(slog.DiscardHandler), Publisher: publish})
}

func TestSettleFollowsWorkThroughAllPartsOfAService(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	notify := occurrence.Define[int]("notify", occurrence.JobOptions{})
	ship := flow.Define[int, int]("ship", flow.Options{})
	service := quietService(db, func(ctx context.Context, _ relay.Publication) error {
		_, err := notify.Record(ctx, db, 1, nil)
		return err
	})
	service.Add(func(context.Context) error { return errors.New("a consumer has run") })
	ship.Handle(service.Worker, func(f *flow.Run, _ int) (int, error) {
		return flow.Step(f, "announce", func(ctx context.Context, _ string) (int, error) {
			return 0, relay.Send(ctx, db, relay.Message{Kind: "shipped"})
		})
	})
	var attempts atomic.Int32
	notify.Handle(service.NewWorker(occurrence.WorkerOptions{}), func(context.Context, int, occurrence.Claimed) error {
		if attempts.Add(1) == 1 {
			return errors.New("busy")
		}
		return nil
	})
	_, err := ship.Start(t.Context(), db, 1, nil)
	require.NoError(t, err)

	countersigntest.Settle(t, service)
	assert.EqualValues(t, 1, attempts.Load(), "the retry is not due")
	test.Advance(time.Hour)
	countersigntest.Settle(t, service)
	assert.Equal(t, occurrence.Completed, countersigntest.Jobs[int](t, db, "notify", 1)[0].State)
}

func TestSettleDoesNotWaitForARateLimitWhileTheClockStands(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	service := quietService(db, func(context.Context, relay.Publication) error { return nil })
	limited := occurrence.Define[int]("limited", occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 10, Period: time.Second}})
	var runs atomic.Int32
	limited.Handle(service.Worker, func(context.Context, int, occurrence.Claimed) error { runs.Add(1); return nil })
	for n := range 3 {
		_, err := limited.Record(t.Context(), db, n, nil)
		require.NoError(t, err)
	}
	countersigntest.Settle(t, service)
	assert.EqualValues(t, 1, runs.Load())
}

func TestSettleNamesWorkThatNeverEnds(t *testing.T) {
	again := occurrence.Define[int]("again", occurrence.JobOptions{})
	assert.Contains(t, failures(t, func(t testing.TB) {
		db := countersigntest.Memory(t).Open()
		service := quietService(db, func(context.Context, relay.Publication) error { return nil })
		again.Handle(service.Worker, func(ctx context.Context, _ int, _ occurrence.Claimed) error {
			_, err := again.Record(ctx, db, 1, nil)
			return err
		})
		_, err := again.Record(t.Context(), db, 1, nil)
		require.NoError(t, err)
		countersigntest.Settle(t, service)
	}), `does not settle: jobs of kind "again" have run 2000 times`)

	synctest.Test(t, func(t *testing.T) { // a relay pauses before each settlement
		assert.Contains(t, failures(t, func(t testing.TB) {
			db := countersigntest.Memory(t).Open()
			echo := func(ctx context.Context, _ relay.Publication) error {
				return relay.Send(ctx, db, relay.Message{Kind: "echo"})
			}
			require.NoError(t, echo(t.Context(), relay.Publication{}))
			countersigntest.Settle(t, quietService(db, echo))
		}), `does not settle: outbox messages of kind "echo"`)
	})
}

func TestHelpersNameAnObserverThatFeedsItself(t *testing.T) {
	for _, isSettle := range []bool{true, false} {
		assert.Contains(t, failures(t, func(t testing.TB) {
			test := countersigntest.Memory(t)
			db := test.Open()
			types := []eventlog.EventType{{ID: "echo", Schema: []byte("true")}}
			_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: types})
			require.NoError(t, err)
			log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "acme"})
			echo := func(ctx context.Context, _ eventlog.Delivery) error {
				_, err := eventlog.NewClient(db, log).Append(ctx, eventlog.Event{Type: "echo", Source: "a", Content: []byte("1")})
				return err
			}
			observer, err := eventlog.NewObserver(db, echo, eventlog.ObserverOptions{Name: "echoes", Sequence: log})
			require.NoError(t, err)
			require.NoError(t, echo(t.Context(), eventlog.Delivery{}))
			service := app.New(db, app.Options{Keep: app.Forever})
			service.Follow(observer)
			if isSettle {
				countersigntest.Settle(t, service)
			} else {
				test.RunFlows(service.Worker)
			}
		}), `does not settle: deliveries to "echoes"`)
	}
}

func TestSettleRefusesMistakes(t *testing.T) {
	assert.Contains(t, failures(t, func(t testing.TB) { countersigntest.Settle(t, nil) }), "the service is nil")
	assert.Contains(t, failures(t, func(t testing.TB) { countersigntest.Settle(t, &app.Service{}) }), "app.New")
	assert.Contains(t, failures(t, func(t testing.TB) {
		countersigntest.CrashFlows(t, func(t testing.TB) any {
			countersigntest.Settle(t, app.New(countersigntest.Memory(t).Open(), app.Options{}))
			return nil
		})
	}), "use RunFlows or Work in a scenario")
}

func TestSettleReturnsWhenTheProcessIsKilled(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	service := quietService(db, func(context.Context, relay.Publication) error { test.Kill(); return nil })
	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "shipped"}))
	countersigntest.Settle(t, service)

	var isRepeated atomic.Bool
	test.Advance(time.Hour)
	countersigntest.Settle(t, quietService(test.Open(), func(_ context.Context, p relay.Publication) error {
		isRepeated.Store(p.Repeated)
		return nil
	}))
	assert.True(t, isRepeated.Load())
}
