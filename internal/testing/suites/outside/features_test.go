package outside_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var quiet = slog.New(slog.DiscardHandler)

func newDatabase(t testing.TB) *countersigntest.Database[*Store] {
	medium := memory.NewMedium()
	return countersigntest.New(t, func(_ context.Context, o countersigntest.Options) (*Store, error) {
		rows := engine.DriverOf(memory.OpenWith(medium, &memory.Options{Clock: o.Clock}).Store)
		return open(t, &server{Driver: rows, faults: o.Faults, hasSavepoints: true}, engine.Options{}), nil
	})
}

func newWorker(db occurrence.Queue) *occurrence.Worker {
	return occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: quiet})
}

// sell handles a message with a row, a job and a message of the outbox.
func sell(ctx context.Context, db once.Database[*Tx], m once.Message) (string, error) {
	return once.Do(ctx, db, m, func(ctx context.Context, tx *Tx) (string, error) {
		return "sold", errors.Join(tx.insert(ctx, m.ID), tx.Record(ctx, "invoice", m.ID, m.ID), relay.Send(ctx, tx, relay.Message{Kind: "sold", Key: m.ID, Payload: []byte("1")}))
	})
}

func serve(h http.Handler, r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

func TestIdempotentRequests(t *testing.T) {
	db := open(t, &server{hasSavepoints: true, reruns: 1}, engine.Options{})
	runs := 0
	mux := http.NewServeMux()
	mux.Handle("POST /orders/{id}", idempotency.Handler(db, func(w http.ResponseWriter, r *http.Request, tx *Tx) error {
		if runs++; runs == 1 {
			return tx.deadlock(r.Context())
		}
		if tx.insert(r.Context(), r.PathValue("id")) != nil {
			idempotency.Rollback(r.Context())
			w.WriteHeader(http.StatusConflict)
			return nil
		}
		w.WriteHeader(http.StatusCreated)
		return nil
	}, idempotency.Options{Caller: func(*http.Request) string { return "ann" }, Logger: quiet, On4xx: idempotency.RollBackRows}))
	post := func(key string) int {
		r := httptest.NewRequest(http.MethodPost, "/orders/book", strings.NewReader("{}"))
		r.Header.Set("Idempotency-Key", key)
		return serve(mux, r).Code
	}
	assert.Equal(t, []int{201, 201, 409}, []int{post("a"), post("a"), post("b")})
	assert.Equal(t, 3, runs)
	assert.Equal(t, []string{"book"}, db.orders(t))
}

func TestScheduledJobsWithTransactions(t *testing.T) {
	test := newDatabase(t)
	db := test.Open()
	worker := newWorker(db)
	report := occurrence.Define[string]("report", occurrence.JobOptions{})
	report.Handle(worker, func(ctx context.Context, id string, job occurrence.Claimed) error {
		_, err := once.Do(ctx, db, job.OnceMessage("insert"), func(ctx context.Context, tx *Tx) (bool, error) {
			return true, tx.insert(ctx, id)
		})
		if err == nil && job.Attempt == 1 {
			return errOwn
		}
		return err
	})
	ship := occurrence.Define[string]("ship", occurrence.JobOptions{})
	occurrence.HandleTx(ship, worker, db, func(ctx context.Context, tx *Tx, id string, job occurrence.Claimed) error {
		if err := tx.insert(ctx, id); err != nil || job.Attempt > 1 {
			return err
		}
		return errOwn
	})
	require.NoError(t, report.Schedule(t.Context(), db, "@every 24h", "report"))
	_, err := ship.Record(t.Context(), db, "parcel", nil)
	require.NoError(t, err)

	test.Advance(24 * time.Hour)
	assert.Len(t, countersigntest.Work(t, worker).Failed, 2)
	assert.Equal(t, []string{"report"}, db.orders(t))
	test.Advance(time.Minute)
	assert.Len(t, countersigntest.Work(t, worker).Done, 2)
	assert.Equal(t, []string{"parcel", "report"}, db.orders(t))
}

func TestFlowsSurviveCrashes(t *testing.T) {
	checkout, paid := flow.Define[string, int]("checkout", flow.Options{}), flow.NewSignal[int]("paid")
	countersigntest.CrashFlows(t, func(t testing.TB) any {
		test := newDatabase(t)
		db := test.Open()
		worker := newWorker(db)
		checkout.Handle(worker, func(f *flow.Run, id string) (int, error) {
			if _, err := flow.Tx(f, db, "reserve", func(ctx context.Context, tx *Tx) (bool, error) { return true, tx.insert(ctx, id) }); err != nil {
				return 0, err
			}
			return paid.Await(f, "payment", time.Hour)
		})
		var started flow.Ref[int]
		require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *Tx) (err error) {
			if started, err = checkout.Start(ctx, tx, "book", &occurrence.RecordOptions{ID: "book"}); err != nil {
				return err
			}
			return paid.Send(ctx, tx, started, 999)
		}))
		test.FinishFlows(worker)
		cents, hasEnded, err := started.Result(t.Context(), db)
		require.NoError(t, err)
		assert.True(t, hasEnded)
		assert.Equal(t, 999, cents)
		assert.Equal(t, []string{"book"}, db.orders(t))
		return db.orders(t)
	})
}

// A consumer takes a message, and the relay publishes what its handler sends.
func TestService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := open(t, &server{hasSavepoints: true}, engine.Options{Connections: 2})
		require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "incoming", "1", "book"))
		var log bytes.Buffer
		published := make(chan string, 1)
		service := app.New(db, app.Options{
			Keep:   30 * 24 * time.Hour,
			Logger: slog.New(slog.NewTextHandler(&log, nil)),
			Publisher: relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
				published <- p.Effect.Kind
				return nil
			}),
		})
		service.Add(func(ctx context.Context) error {
			source := ack.Jobs(db, countersign.DefaultScope(), "incoming")
			return ack.Once(ctx, source, db, "consume", func(ctx context.Context, tx *Tx, _ ack.Message) (bool, error) {
				return true, errors.Join(tx.insert(ctx, "book"), relay.Send(ctx, tx, relay.Message{Kind: "sold"}))
			}, ack.Options{})
		})
		ctx, stop := context.WithCancel(t.Context())
		stopped := make(chan error)
		go func() { stopped <- service.Run(ctx) }()
		assert.Equal(t, "sold", <-published)
		assert.Equal(t, http.StatusOK, serve(service.Health(), httptest.NewRequest(http.MethodGet, "/", nil)).Code)
		stop()
		require.NoError(t, <-stopped)
		assert.Equal(t, []string{"book"}, db.orders(t))
		assert.Contains(t, log.String(), "connections=2", "the warning about a small pool")
	})
}

func TestOperators(t *testing.T) {
	type wrapper struct{ store.Wrapper }
	for name, wrap := range map[string]func(*Store) store.Backend{
		"store":   func(db *Store) store.Backend { return db },
		"wrapper": func(db *Store) store.Backend { return wrapper{store.Wrap(db)} },
	} {
		t.Run(name, func(t *testing.T) {
			test := newDatabase(t)
			own := test.Open()
			db, ctx := wrap(own), t.Context()
			_, err := sell(ctx, own, message("book"))
			require.NoError(t, err)
			require.NoError(t, relay.Send(ctx, db, relay.Message{Kind: "sold", Payload: []byte("2")}))
			countersigntest.Outbox[int](t, db, "sold", 2)

			test.Advance(2 * time.Hour)
			alerts := observe.New(db, observe.Options{}).Handler(observe.Limits{Age: time.Hour})
			assert.Equal(t, http.StatusServiceUnavailable, serve(alerts, httptest.NewRequest(http.MethodGet, "/", nil)).Code)

			pages, err := console.New(db, console.BasicAuth("secret"))
			require.NoError(t, err)
			r := httptest.NewRequest(http.MethodGet, "/", nil)
			r.SetBasicAuth("ann", "secret")
			assert.Contains(t, serve(pages, r).Body.String(), "invoice")

			job := countersign.NewSubject(countersign.JobSubject, countersigntest.Jobs[string](t, db, "invoice", 1)[0].ID)
			for _, d := range []ops.Decision{{Action: ops.Cancel, DryRun: true}, {Action: ops.Cancel}, {Action: ops.Erase}} {
				d.Subject, d.Operator, d.Reason = job, "ann", "test"
				_, err := ops.Do(ctx, db, d)
				require.NoError(t, err, d.Action)
			}
			story, err := ops.Show(ctx, db, job, ops.ShowOptions{})
			require.NoError(t, err)
			assert.Equal(t, string(occurrence.Cancelled), story.Items[0].State)
		})
	}
}
