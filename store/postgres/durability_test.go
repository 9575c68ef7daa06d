package postgres_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// noteSettings records the value of synchronous_commit with which a transaction commits rows of some tables.
const noteSettings = `CREATE TABLE public.settings (value text);
CREATE FUNCTION public.note() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO public.settings VALUES (current_setting('synchronous_commit'));
  RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER note AFTER INSERT ON countersign.occurrences INITIALLY DEFERRED
  FOR EACH ROW EXECUTE FUNCTION public.note();
CREATE CONSTRAINT TRIGGER note AFTER INSERT ON countersign.owners INITIALLY DEFERRED
  FOR EACH ROW EXECUTE FUNCTION public.note()`

func TestCommitsWaitForTheDisk(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	mail := occurrence.Define[int]("mail", occurrence.JobOptions{})
	for ofSession, want := range map[string]string{"off": "local", "remote_apply": "remote_apply"} {
		ctx := t.Context()
		dsn := migratedDatabase(t, serverDSN(t))
		require.NoError(t, adminExec(dsn, noteSettings))
		s := openApplication(t, setting(dsn, "synchronous_commit", ofSession), postgres.Options{BusyTimeout: patience})
		for name, write := range map[string]func() error{
			"a job": func() error { return errorOf(mail.Record(ctx, s.Store, 1, nil)) },
			"an owner": func() error {
				return errorOf(s.CreateOwner(ctx, durable.CreateOwner{Owner: "a", Mode: durable.EventHistory}))
			},
			"InTx": func() error {
				return s.InTx(ctx, func(ctx context.Context, tx *postgres.Tx) error {
					return errorOf(mail.Record(ctx, tx, 1, nil))
				})
			},
			"InTx on database/sql": func() error {
				return s.OnSQL(s.db).InTx(ctx, func(ctx context.Context, tx *postgres.SQLTx) error {
					return errorOf(mail.Record(ctx, tx, 1, nil))
				})
			},
			"a caller's transaction": func() error {
				return pgx.BeginFunc(ctx, s.Pool(), func(tx pgx.Tx) error {
					return errorOf(mail.Record(ctx, s.Tx(tx), 1, nil))
				})
			},
		} {
			require.NoError(t, write(), name)
			var got []string
			const take = "WITH s AS (DELETE FROM public.settings RETURNING value) SELECT array_agg(DISTINCT value) FROM s"
			require.NoError(t, adminQuery(dsn, &got, take))
			assert.Equal(t, []string{want}, got, name)
		}
		for _, conn := range s.Pool().AcquireAllIdle(ctx) {
			var kept string
			assert.NoError(t, conn.QueryRow(ctx, "SHOW synchronous_commit").Scan(&kept))
			conn.Release()
			assert.Equal(t, ofSession, kept)
		}
	}
}
