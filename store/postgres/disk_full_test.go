package postgres_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The report of a process can still succeed on a full disk, so the errors of other transactions count too.
func TestFullDiskIsAWriteError(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	const refuseJobs = `
		CREATE FUNCTION public.refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE disk_full; END $$;
		CREATE TRIGGER refuse BEFORE INSERT ON countersign.occurrences FOR EACH ROW EXECUTE FUNCTION public.refuse()`
	run := func(ctx context.Context, s *postgres.Store, statement string) error {
		return s.InTx(ctx, func(ctx context.Context, tx *postgres.Tx) error { return errorOf(tx.PGX.Exec(ctx, statement)) })
	}
	for name, write := range map[string]func(context.Context, *postgres.Store) error{
		"a statement of the user's": func(ctx context.Context, s *postgres.Store) error {
			return run(ctx, s, "DO $$ BEGIN RAISE disk_full; END $$")
		},
		"a job": func(ctx context.Context, s *postgres.Store) error {
			return errorOf(occurrence.Define[int]("a", occurrence.JobOptions{}).Record(ctx, s, 1, nil))
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, err := postgres.Open(t.Context(), migratedDatabase(t, serverDSN(t)), nil)
			require.NoError(t, err)
			defer func() { assert.NoError(t, s.Close()) }()
			require.NoError(t, run(t.Context(), s, refuseJobs))
			require.Error(t, run(t.Context(), s, "SELECT 1/0"))
			require.NoError(t, port.Of(s).Processes().WriteError())

			require.Error(t, write(t.Context(), s))
			var unavailable *store.UnavailableError
			require.ErrorAs(t, port.Of(s).Processes().WriteError(), &unavailable)
			assert.Equal(t, "disk full", unavailable.Reason)
		})
	}
}
