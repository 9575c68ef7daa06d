package postgres_test

import (
	"context"
	"strconv"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

// A busy process checks payloads against a cached trigger. It must still see a schema as soon as its registration has returned.
func TestBusyProcessSeesANewSchemaAtOnce(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	s := openCounted(t, dsn, "")
	other := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
	onlyTexts := func(kind string) trigger.RegisterTriggers {
		return trigger.RegisterTriggers{Triggers: []trigger.Trigger{{ID: kind, Schema: []byte(`{"type":"string"}`)}}}
	}
	for _, kind := range []string{"store", "transaction", "same transaction"} {
		job := occurrence.Define[int](kind, occurrence.JobOptions{})
		record := func(ctx context.Context, tx *postgres.Tx) error { return errorOf(job.Record(ctx, tx, 1, nil)) }
		register := func(ctx context.Context, tx *postgres.Tx) error {
			return errorOf(tx.RegisterTriggers(ctx, onlyTexts(kind)))
		}
		for n := range 5 {
			require.NoError(t, s.handle(t, kind+strconv.Itoa(n), record))
		}
		switch kind {
		case "store":
			require.NoError(t, errorOf(other.RegisterTriggers(t.Context(), onlyTexts(kind))))
		case "transaction":
			require.NoError(t, other.InTx(t.Context(), register))
		}
		err := s.handle(t, kind, func(ctx context.Context, tx *postgres.Tx) error {
			if kind == "same transaction" {
				require.NoError(t, register(ctx, tx))
			}
			return record(ctx, tx)
		})
		require.ErrorAs(t, err, new(*occurrence.PayloadInvalidError), kind)
	}
}
