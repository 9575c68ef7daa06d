package postgres_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

// Jobs that are pruned while somebody drops their namespace are not there again.
func TestJobsArePrunedDuringADrop(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	db, err := open(t.Context(), suiteDatabase(t, serverDSN(t)))
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	ns := countersign.Namespace{EventStore: "shop", Name: "eu"}
	_, err = db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "charge", Schema: []byte("true")}}})
	require.NoError(t, err)
	_, err = occurrence.NewClient(db, ns.Scope()).Record(t.Context(), occurrence.Record{Trigger: "charge", IdempotencyID: "1", Payload: []byte("1")})
	require.NoError(t, err)
	claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: ns.Scope(), Worker: "w"})
	require.NoError(t, err)
	require.NoError(t, claimed[0].Complete(t.Context(), db))
	pruned := make(chan error, 1)
	require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		_, err := tx.DropNamespace(ctx, ns)
		go func() {
			_, err := db.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{Scope: ns.Scope(), State: occurrence.Completed})
			pruned <- err
		}()
		// It reads the job, which is still there for others.
		backendtest.Await(t, "the pruning", func() bool { return len(pruned) > 0 || lockWaits(t, dsnOf(db)) > 0 })
		return err
	}))
	require.NoError(t, <-pruned)
	violations, err := storeadmin.Verify(t.Context(), db.Store, nil)
	require.NoError(t, err)
	require.Empty(t, violations)
}
