package differential

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEveryBackendShowsItsStorage(t *testing.T) {
	t.Parallel()
	for _, backend := range allBackends {
		t.Run(backend, func(t *testing.T) {
			db := backendOf(t, openStore(t, harnessOf(t, backend).New(t), nil)) // a borrowed database has old statistics
			require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail"}, relay.Message{Kind: "mail"}))
			incident.RunRetention(t, db.(retention.Store), retention.Policy{Effects: 240 * time.Hour})
			storage, err := ops.ReadStorage(t.Context(), db)
			require.NoError(t, err)
			assert.Nil(t, storage.OldSnapshot)
			kinds := map[string]ops.RecordKind{}
			for _, k := range storage.Kinds {
				kinds[k.Name] = k
				assert.GreaterOrEqual(t, min(k.Rows, k.Bytes), int64(0), k.Name)
				assert.False(t, k.RowsEstimated, k.Name)
			}
			outbox := kinds["outbox"]
			assert.EqualValues(t, 2, outbox.Rows)
			assert.Positive(t, outbox.Bytes)
			assert.Equal(t, 240*time.Hour, outbox.Keep)
			assert.NotZero(t, outbox.PrunedAt)
			assert.Zero(t, kinds["answers"].Rows)
			assert.Equal(t, "for_ever", kinds["answers"].Retention)

			require.NoError(t, db.(store.Transactor).Atomically(t.Context(), func(ctx context.Context, tx store.Backend) (err error) {
				storage, err = ops.ReadStorage(ctx, tx)
				return err
			}))
			assert.Equal(t, ops.RecordKind{Name: "answers", Rows: -1, Bytes: -1, Retention: "unknown"}, storage.Kinds[0])
		})
	}
}
