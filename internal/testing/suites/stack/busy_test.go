package stack_test

import (
	"context"
	"database/sql"
	"testing"

	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFreshAndBusyProcessesAgree(t *testing.T) {
	tier.Thorough(t)
	onEachDriver(t, func(t *testing.T, open opener) {
		s := newShop(t, open, postgres.Options{})
		acceptance.CompareFreshAndBusy(t, func(t *testing.T) acceptance.Process[*postgres.SQLTx] {
			db, err := postgres.New(t.Context(), s.db.Pool(), &postgres.Options{Schema: s.at.Schema, BusyTimeout: patience, PollOnly: true})
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, db.Close()) })
			return acceptance.Process[*postgres.SQLTx]{Store: db, DB: db.OnSQL(s.handle)}
		})
	})
}

func TestDriversNameOpenRows(t *testing.T) {
	onEachDriver(t, func(t *testing.T, open opener) {
		s := newShop(t, open, postgres.Options{})
		runs := 0
		sendBesideRows := func(ctx context.Context, own *sql.Tx, tx *postgres.Tx) error {
			runs++
			rows, err := own.QueryContext(ctx, "SELECT generate_series(1, 3)") //nolint:rowserrcheck // none is read
			require.NoError(t, err)
			defer rows.Close()
			return relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: "a"})
		}
		err := s.db.OnSQL(s.handle).InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
			return sendBesideRows(ctx, tx.SQL, tx.Tx)
		})
		assert.ErrorContains(t, err, "open rows")
		assert.Equal(t, 1, runs)
		err = inOwnTransaction(t.Context(), s.db, s.handle, func(own *sql.Tx, tx *postgres.Tx) error { return sendBesideRows(t.Context(), own, tx) })
		assert.ErrorContains(t, err, "open rows", "in a caller's transaction")
	})
}
