package snippets_test

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"

	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func addRevenue(ctx context.Context, tx *postgres.Tx, page []eventlog.Delivery) error {
	var batch pgx.Batch
	for _, d := range page {
		if d.Erased {
			continue // its content is gone
		}
		switch d.Type {
		case "invoice-created":
			var invoice Invoice
			if err := json.Unmarshal(d.Content, &invoice); err != nil {
				return err
			}
			batch.Queue("INSERT INTO revenue_2 (source, cents) VALUES ($1, $2)", d.Source, invoice.Cents)
		case "order-placed": // adds no revenue
		default: // a newer version of the service knows it
			return eventlog.Outage(fmt.Errorf("unknown type of event %q", d.Type))
		}
	}
	return tx.PGX.SendBatch(ctx, &batch).Close()
}

func TestEventsPages(t *testing.T) {
	ctx := t.Context()
	db := postgrestest.New(t, "").Open()
	ns := europe
	_, err := db.Pool().Exec(ctx, "CREATE TABLE revenue_2 (source text, cents int)")
	require.NoError(t, err)
	total := func() (cents int) {
		require.NoError(t, db.Pool().QueryRow(ctx, "SELECT sum(cents) FROM revenue_2").Scan(&cents))
		return cents
	}
	orders := newOrderLog(t, db)
	invoice := eventlog.Event{Type: "invoice-created", Source: "order-42", Content: []byte(`{"Cents":100}`)}
	_, err = orders.AppendMany(ctx, []eventlog.Event{newOrderPlaced(), invoice, invoice})
	require.NoError(t, err)

	revenue, err := eventlog.NewTxPageObserver(db, addRevenue, eventlog.ObserverOptions{Name: "revenue-2", Sequence: eventlog.Log(ns)})
	require.NoError(t, err)
	require.NoError(t, revenue.CatchUp(ctx))
	key := eventlog.ObserverKey{Sequence: eventlog.Log(ns), Name: "revenue-2"}
	err = eventlog.WaitCaughtUp(ctx, db, key)
	require.NoError(t, err)
	assert.Equal(t, 200, total())

	err = db.InTx(ctx, func(ctx context.Context, tx *postgres.Tx) error {
		if _, err := tx.PGX.Exec(ctx, "TRUNCATE revenue_2"); err != nil {
			return err
		}
		_, err := tx.ReplayObserver(ctx, eventlog.ReplayObserver{Key: key})
		return err
	})
	require.NoError(t, err)
	require.NoError(t, revenue.CatchUp(ctx))
	assert.Equal(t, 200, total())

	unknown := eventlog.Event{Type: "renamed", Source: "user-1", Content: []byte(`{}`)}
	_, err = orders.AppendMany(ctx, []eventlog.Event{unknown, newOrderPlaced(), invoice})
	require.NoError(t, err)
	require.NoError(t, revenue.CatchUp(ctx))
	assert.Equal(t, 300, total())
	waiting, err := db.ReadPartitions(ctx, eventlog.ReadPartitions{Key: key})
	require.NoError(t, err)
	require.Len(t, waiting, 1, "the unknown event waits for a newer version")
	assert.Equal(t, "user-1", waiting[0].Source)
}
