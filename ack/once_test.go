package ack_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A finiteSource delivers what it has, and then ends.
type finiteSource struct{ oneShotBroker }

func (s finiteSource) Receive(ctx context.Context) (ack.Delivery, error) {
	if len(s.oneShotBroker) == 0 {
		return nil, countersign.ErrClosed
	}
	return s.oneShotBroker.Receive(ctx)
}

// requireExhausted handles a last delivery with a handler that makes a mistake, and returns no error.
func requireExhausted[T once.Tx](t *testing.T, db once.Database[T], ledger ack.Operations, key string, mistake func(context.Context, T)) {
	t.Helper()
	s := finiteSource{make(oneShotBroker, 1)}
	s.send(key)
	err := ack.Once(t.Context(), s, db, "h", func(ctx context.Context, tx T, _ ack.Message) (int, error) {
		mistake(ctx, tx)
		return 0, nil
	}, ack.Options{Concurrency: 1})
	require.ErrorIs(t, err, countersign.ErrClosed)
	page, err := ledger.ListRefusedDeliveries(t.Context(), ack.ListRefusedDeliveries{Key: "h:" + key})
	require.NoError(t, err)
	require.Len(t, page.Deliveries, 1, key)
	assert.Equal(t, ack.Exhausted, page.Deliveries[0].Refusal, key)
	assert.Contains(t, page.Deliveries[0].Reason, "the handler has failed", key)
}

func TestLastDeliveryThatCannotCommitIsExhausted(t *testing.T) {
	const violation = `CREATE TEMP TABLE parts (id int PRIMARY KEY, parent int REFERENCES parts (id) DEFERRABLE INITIALLY DEFERRED);
		INSERT INTO parts VALUES (1, 2)`
	db := sqlitetest.New(t).Open()
	requireExhausted(t, db, db, "rollback", func(_ context.Context, tx *sqlite.Tx) { _ = tx.SQL.Rollback() })
	requireExhausted(t, db, db, "commit", func(_ context.Context, tx *sqlite.Tx) { _ = tx.SQL.Commit() })
	requireExhausted(t, db, db, "constraint", func(ctx context.Context, tx *sqlite.Tx) {
		_, err := tx.SQL.ExecContext(ctx, violation)
		assert.NoError(t, err)
	})
}
