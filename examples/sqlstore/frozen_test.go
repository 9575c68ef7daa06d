package sqlstore_test

import (
	"context"
	"database/sql"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/examples/sqlstore"
	"github.com/countersign/countersign/occurrence"
)

// A pausingClock calls pause before it tells the time. The store reads its clock while it holds its locks.
type pausingClock struct{ pause func() }

func (c pausingClock) Now() time.Time {
	c.pause()
	return time.Now()
}

func TestFrozenWorkerLosesItsLockOnPostgres(t *testing.T) {
	t.Parallel() // the test waits for the idle limit
	address := onPostgres(t)(t)
	db := open(t, address)
	pay := occurrence.Define[deposit]("pay", occurrence.JobOptions{})
	_, err := pay.Record(t.Context(), db, deposit{}, nil)
	require.NoError(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var recordErr error
	recordMeanwhile := sync.OnceFunc(func() { _, recordErr = pay.Record(ctx, db, deposit{}, nil) })
	frozen, err := sqlstore.Open(t.Context(), address, pausingClock{recordMeanwhile})
	require.NoError(t, err)
	defer frozen.Close()

	definitions := map[string]occurrence.Definition{"pay": {LiveLeases: 10}}
	claim := occurrence.ClaimOccurrences{Worker: "w", Max: 10, Definitions: definitions}
	_, err = frozen.ClaimOccurrences(t.Context(), claim)
	require.NoError(t, recordErr, "the frozen worker has kept its lock")
	require.ErrorIs(t, err, countersign.ErrRetryable)

	claimed, err := frozen.ClaimOccurrences(t.Context(), claim)
	require.NoError(t, err)
	assert.Len(t, claimed, 2, "the claim that froze must have leased nothing")
}

// The default of an added column records the limit of the transaction that inserts the row.
func TestIdleLimitOfTheServerIsOnlyShortened(t *testing.T) {
	for ofServer, want := range map[string]string{"0": "10s", "1h": "10s", "9500ms": "9500ms"} {
		t.Run(ofServer, func(t *testing.T) {
			address := onPostgres(t)(t) + "&idle_in_transaction_session_timeout=" + ofServer
			db := open(t, address)
			admin, err := sql.Open("pgx", address)
			require.NoError(t, err)
			defer admin.Close()
			_, err = admin.ExecContext(t.Context(),
				`ALTER TABLE owners ADD idle_limit TEXT DEFAULT current_setting('idle_in_transaction_session_timeout')`)
			require.NoError(t, err)

			_, err = db.CreateOwner(t.Context(), durable.CreateOwner{Owner: "ann", Mode: durable.Snapshot, Fence: 1})
			require.NoError(t, err)
			var got string
			require.NoError(t, admin.QueryRowContext(t.Context(), `SELECT idle_limit FROM owners`).Scan(&got))
			assert.Equal(t, want, got)
		})
	}
}
