//go:build unix

package conversion

import (
	"context"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/conversion/testdata/scenario"
	"github.com/countersign/countersign/store"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

// An addition is something of the user's on an old table, with the statements that add and remove it.
type addition struct{ name, add, remove string }

// requireRefused checks that each addition stops the conversion until it is removed.
func requireRefused(t *testing.T, at processes.Place, run func(statement string), additions []addition) {
	t.Helper()
	written := fill(t, at)
	for _, a := range additions {
		run(a.add)
		_, err := scenario.Open(t.Context(), at.Kind, at.Name)
		require.ErrorAs(t, err, new(*store.UnusableError), a.name)
		require.ErrorContains(t, err, a.name)
		run(a.remove)
	}
	requireUnconverted(t, at)
	requireReleaseAnswers(t, at, "read", written)
	openWhole(t, at, written)
}

func TestSQLiteRefusesToLoseColumns(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	at := newPlace(t, "sqlite")
	handle := connectSQLite(t, at)
	handle.SetMaxIdleConns(0)
	requireRefused(t, at, func(statement string) { scenario.Must(handle.ExecContext(t.Context(), statement)) }, []addition{
		{"column app_outbox.kind", "ALTER TABLE app_outbox ADD kind TEXT", "ALTER TABLE app_outbox DROP kind"},
		{"column app_events.size", "ALTER TABLE app_events ADD size INTEGER AS (length(content))", "ALTER TABLE app_events DROP size"},
		{"column app_event_stores.note", "ALTER TABLE app_event_stores ADD note TEXT", "ALTER TABLE app_event_stores DROP note"},
		{"column app_schema.note", "ALTER TABLE app_schema ADD note TEXT", "ALTER TABLE app_schema DROP note"},
	})
}

func TestPostgresRefusesToLoseAdditions(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	at := newPlace(t, "postgres")
	pool := connectPostgres(t, func(c *pgxpool.Config) { c.ConnConfig.RuntimeParams["search_path"] = at.Name })
	run := func(statement string) { scenario.Must(pool.Exec(context.Background(), statement)) }
	t.Cleanup(func() { run("DROP PUBLICATION IF EXISTS " + at.Name) })
	requireRefused(t, at, run, []addition{
		{"column kind on " + at.Name + ".outbox", "ALTER TABLE outbox ADD kind text", "ALTER TABLE outbox DROP kind"},
		{"constraint named", "ALTER TABLE owners ADD CONSTRAINT named CHECK (owner_id <> '')", "ALTER TABLE owners DROP CONSTRAINT named"},
		{"constraint pair", "ALTER TABLE owners ADD CONSTRAINT pair UNIQUE (owner_id, mode)", "ALTER TABLE owners DROP CONSTRAINT pair"},
		{
			"constraint known",
			"CREATE TABLE users (id text UNIQUE); ALTER TABLE owners ADD CONSTRAINT known FOREIGN KEY (owner_id) REFERENCES users (id) NOT VALID",
			"ALTER TABLE owners DROP CONSTRAINT known",
		},
		{"policy tenant", "CREATE POLICY tenant ON events USING (true)", "DROP POLICY tenant ON events"},
		{"row level security", "ALTER TABLE events ENABLE ROW LEVEL SECURITY", "ALTER TABLE events DISABLE ROW LEVEL SECURITY"},
		{"publication " + at.Name, "CREATE PUBLICATION " + at.Name + " FOR TABLE outbox", "ALTER PUBLICATION " + at.Name + " DROP TABLE outbox"},
		{"replica identity", "ALTER TABLE outbox REPLICA IDENTITY FULL", "ALTER TABLE outbox REPLICA IDENTITY DEFAULT"},
		{"rule keep", "CREATE RULE keep AS ON DELETE TO history DO INSTEAD NOTHING", "DROP RULE keep ON history"},
		{"privileges for column fence", "GRANT SELECT (fence) ON owners TO PUBLIC", "REVOKE SELECT (fence) ON owners FROM PUBLIC"},
	})
}
