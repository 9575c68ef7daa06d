package differential

import (
	"context"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func anyOf(db storetest.Backend) (*store.Database, error) {
	switch db := db.(type) {
	case *sqlite.Store:
		return store.Any(db, nil)
	case *postgres.Store:
		return store.Any(db, nil)
	case *mongo.Store:
		return store.Any(db, nil)
	}
	return store.Any(db.(*memory.Store), nil)
}

// A request passes through every package that hands out transactions, and each of them starts the next one in its own.
func TestEveryPackageAcceptsTheDatabaseOfAny(t *testing.T) {
	t.Parallel()
	onEachDatabase(t, func(t *testing.T, backend storetest.Backend) {
		db, err := anyOf(backend)
		require.NoError(t, err)
		service := app.New(db, app.Options{Keep: app.Forever})
		ctx, stop := context.WithCancel(t.Context())
		defer stop()

		job := occurrence.Define[int]("job", occurrence.JobOptions{})
		steps := flow.Define[int, int]("steps", flow.Options{})
		request := idempotency.Handler(db, func(_ http.ResponseWriter, r *http.Request, tx store.Tx) error {
			_, err := job.Record(r.Context(), tx, 1, nil)
			return err
		}, idempotency.Options{Caller: func(*http.Request) string { return "ann" }, On4xx: idempotency.RollBackRows})
		occurrence.HandleTx(job, service.Worker, db, func(ctx context.Context, tx store.Tx, n int, _ occurrence.Claimed) error {
			_, err := steps.Start(ctx, tx, n, nil)
			return err
		})
		steps.Handle(service.Worker, func(f *flow.Run, n int) (int, error) {
			return flow.Tx(f, db, "send", func(ctx context.Context, tx store.Tx) (int, error) {
				return n, relay.Send(ctx, tx, relay.Message{Kind: "sent"})
			})
		})
		service.Add(relay.NewTx(db, func(ctx context.Context, tx store.Tx, p relay.Publication) error {
			return tx.Record(ctx, "gated", p.ID, nil)
		}, relay.Options{}).Run)
		source := ack.Jobs(db, countersign.DefaultScope(), "gated")
		gate, err := ack.NewGate(db, ack.Contract{
			Version: 1, OperationScope: "gated", Effect: ack.LocalAtomic, Confirms: source.Confirms(), RequiredEffect: "an answer", EvidenceSource: "the store",
			Retry: ack.RetryPolicy{AttemptLimit: 3}, Retention: ack.Retention{Redelivery: time.Hour},
		}, ack.Options{})
		require.NoError(t, err)
		last := once.Message{Handler: "last", ID: "1"}
		handler := ack.Atomic(db, func(ctx context.Context, tx store.Tx, _ *ack.Attempt) (ack.Evidence, error) {
			defer stop()
			_, err := once.In(ctx, tx, last, func(context.Context) (string, error) { return "arrived", nil })
			return ack.Evidence{ID: "1"}, err
		})
		service.Add(func(ctx context.Context) error { return gate.Run(ctx, source, handler) })

		post := httptest.NewRequestWithContext(ctx, http.MethodPost, "/", nil)
		post.Header.Set("Idempotency-Key", "1")
		response := httptest.NewRecorder()
		request.ServeHTTP(response, post)
		require.Equal(t, http.StatusOK, response.Code, response.Body.String())
		require.NoError(t, service.Run(ctx))

		answer, err := once.Do(t.Context(), db, last, func(context.Context, store.Tx) (string, error) { return "lost", nil })
		require.NoError(t, err)
		assert.Equal(t, "arrived", answer)
		_, err = retention.PruneAll(t.Context(), db, retention.Policy{Answers: time.Hour}, nil)
		require.NoError(t, err)
		flows, err := ops.List(t.Context(), db, ops.Filter{Name: "flow:*", State: occurrence.Completed, Payloads: true})
		require.NoError(t, err)
		waiting, err := ops.List(t.Context(), db, ops.Filter{Name: "flow:*", State: occurrence.Waiting, Payloads: true})
		require.NoError(t, err)
		all := slices.Concat(flows.Items, waiting.Items) // the shutdown can come before the flow's end
		require.Len(t, all, 1)
		assert.Equal(t, "1", all[0].PayloadStart)
	})
}
