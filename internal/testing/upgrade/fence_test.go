//go:build unix && releases

package upgrade

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// withOlderProcess runs a test with a process of [fencedOut], on each database, on partitioned tables, and on each
// layout of MongoDB.
func withOlderProcess(t *testing.T, test func(t *testing.T, at processes.Place, start func() *peer.Process)) {
	tier.Thorough(t)
	t.Parallel()
	for _, name := range []string{"sqlite", "postgres", "partitioned", "mongo", sharded} {
		t.Run(name, func(t *testing.T) {
			var at processes.Place
			switch name {
			case sharded:
				at = restore(t, fencedOut.Short(), name)
			case "partitioned":
				at = newPlace(t, "postgres")
				restorePostgres(t, at, nil, countSteps(t, fencedOut.Short(), "postgres"))
				require.NoError(t, runSQL(t, at, backendtest.PartitionByHash(at.Name, ".")))
				t.Cleanup(func() { assert.NoError(t, runSQL(t, at, "DROP SCHEMA "+at.Name+"_parts CASCADE")) })
			default:
				at = newPlace(t, name)
			}
			test(t, at, func() *peer.Process { return startRelease(t, fencedOut, at, "old") })
		})
	}
}

func openSQL(t *testing.T, at processes.Place) *sql.DB {
	driver, address := "sqlite", at.Name+"?_txlock=immediate&_pragma=busy_timeout(60000)"
	if at.Kind == "postgres" {
		driver, address = "pgx", serverenv.Postgres.Address(t)
	}
	db, err := sql.Open(driver, address)
	require.NoError(t, err)
	return db
}

// runSQL runs a script in one transaction, as a migration tool does.
func runSQL(t *testing.T, at processes.Place, script string) error {
	db := openSQL(t, at)
	defer db.Close()
	tx, err := db.Begin()
	require.NoError(t, err)
	defer tx.Rollback()
	if _, err := tx.Exec(script); err != nil {
		return err
	}
	return tx.Commit()
}

func openForTest(t *testing.T, at processes.Place) processes.Database {
	db, err := at.Open(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

// A rolling deployment leaves the old process serving.
func TestMigrationWaitsUntilTheReleaseHasStopped(t *testing.T) {
	withOlderProcess(t, func(t *testing.T, at processes.Place, start func() *peer.Process) {
		older := start()
		do(t, older, peer.StartTraffic, newBook(t))
		for len(do(t, older, peer.Listed)) == 0 {
			do(t, older, peer.AwaitTraffic)
		}
		_, err := at.Open(t.Context())
		require.ErrorAs(t, err, new(*store.UnusableError))
		require.ErrorContains(t, err, "stop all such processes, make a backup, and start again")
		do(t, older, peer.AwaitTraffic)
		start() // and another one can start

		do(t, older, peer.StopTraffic)
		assert.Empty(t, do(t, peer.Worker{DB: openForTest(t, at)}, peer.Verify))
	})
}

// Processes without runners are not listed. They write until the migration, and lose nothing that has succeeded.
func TestMigrationShutsOutTheUnlistedProcessesOfTheRelease(t *testing.T) {
	withOlderProcess(t, func(t *testing.T, at processes.Place, start func() *peer.Process) {
		idle := start()
		do(t, idle, peer.Record, "ended/1")
		do(t, idle, peer.Send, "ended/1")
		do(t, idle, peer.Work)
		do(t, idle, peer.Publish)
		verbs := append([]peer.Verb{peer.Send}, peer.Writes...)
		written := make([][]string, len(verbs))
		var writing, hasWritten sync.WaitGroup
		for i, verb := range verbs {
			older := start()
			written[i] = do(t, older, verb, fmt.Sprint(verb, "/first"))
			hasWritten.Add(1)
			writing.Go(func() {
				hasWritten.Done()
				for n := 0; ; n++ {
					done, err := older.Do(t.Context(), verb, fmt.Sprint(verb, "/", n))
					if err != nil {
						return
					}
					written[i] = append(written[i], done...)
					time.Sleep(time.Millisecond) // on SQLite, the migration needs a gap
				}
			})
		}
		hasWritten.Wait()
		var migrating sync.WaitGroup
		for range 2 {
			migrating.Go(func() {
				if db, err := at.Open(t.Context()); assert.NoError(t, err) {
					assert.NoError(t, db.Close())
				}
			})
		}
		migrating.Wait()
		require.False(t, t.Failed())
		writing.Wait()

		db := openForTest(t, at)
		newer := peer.Worker{DB: db, Name: "new"}
		do(t, newer, peer.Handle, "current/1") // in a joined transaction, which must leave the fence closed
		requireShutOut(t, idle, db, verbs)
		do(t, newer, peer.Record, "current/2")
		requireShutOut(t, idle, db, verbs)

		for i, verb := range verbs[1:] {
			assert.Empty(t, do(t, newer, verb, written[i+1]...), "%s has lost these", verb)
		}
		isOther := func(id string) bool { return !strings.HasPrefix(id, "send/") }
		assert.Equal(t, written[0], slices.DeleteFunc(do(t, newer, peer.Publish), isOther))
		assert.Contains(t, do(t, newer, peer.Work), "record/first")
		assert.Equal(t, []string{"ended"}, do(t, newer, peer.Prune, "ended"))
		assert.Empty(t, do(t, newer, peer.Verify))

		_, err := releasedProgram(t, fencedOut).Start(t, peerDatabase(at), "restarted")
		require.ErrorContains(t, err, "schema")
	})
}

// requireShutOut checks that a process of the release changes nothing, although each of its requests has work to do.
func requireShutOut(t *testing.T, older peer.Peer, db processes.Database, writes []peer.Verb) {
	before := exportOf(t, processes.EngineOf(db))
	for _, verb := range slices.Concat(writes, []peer.Verb{peer.Work, peer.Publish, peer.Prune, peer.Retain}) {
		done, err := older.Do(t.Context(), verb, "ended/2", "default/2") // on MongoDB, a tenant has nothing to prune
		assert.Empty(t, done, verb)
		want := "upgrade the library|this store was migrated|hint provided" // the last one is of the sharded layout
		if verb == peer.Record {
			want += "|is not registered" // on MongoDB
		}
		assert.Regexp(t, want, err, verb)
	}
	require.Equal(t, string(before), string(exportOf(t, processes.EngineOf(db))))
}

// Users insert into new_jobs, and change the store's id. On SQLite, they lift the fence for other SQL.
func TestFenceLetsTheSQLOfUsersPass(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for _, kind := range []string{"sqlite", "postgres"} {
		t.Run(kind, func(t *testing.T) {
			at := restore(t, fencedOut.Short(), kind)
			db := openForTest(t, at)
			exec := func(ctx context.Context, sql string) (err error) {
				if file, ok := db.(*sqlite.Store); ok {
					_, err = file.DB().ExecContext(ctx, strings.ReplaceAll(sql, "{t}", sqlite.DefaultPrefix))
					return err
				}
				_, err = db.(*postgres.Store).Pool().Exec(ctx, strings.ReplaceAll(sql, "{t}", at.Name+"."))
				return err
			}
			ctx := t.Context()
			require.NoError(t, exec(ctx, `INSERT INTO {t}new_jobs (kind, id, payload) VALUES ('mail', 'by hand', '1')`))
			require.NoError(t, exec(ctx, "UPDATE {t}store SET value = value WHERE name = 'id'"))
			const byHand = "DELETE FROM {t}failed_attempts"
			lift := "DROP FUNCTION {t}fence CASCADE"
			if kind == "sqlite" {
				require.ErrorContains(t, exec(ctx, byHand), "countersign_fence")
				lift = "DELETE FROM {t}fence"
			} else {
				require.NoError(t, exec(ctx, byHand))
			}
			require.NoError(t, exec(ctx, lift))
			require.NoError(t, exec(ctx, byHand))
			do(t, peer.Worker{DB: db}, peer.Prepare)
		})
	}
}

// The step refuses a listed process by itself, and those that are not listed are shut out when the new release starts.
func TestStepsByHandShutOutTheRelease(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	for _, kind := range []string{"sqlite", "postgres"} {
		t.Run(kind, func(t *testing.T) {
			at := newPlace(t, kind)
			var step string // with those after it
			table := sqlite.DefaultPrefix + "store"
			if kind == "sqlite" {
				for _, s := range sqlite.Migrations()[stepsql.FencedStep-1:] {
					step += s.SQL
				}
			} else {
				steps, err := postgres.MigrationsInSchema(at.Name)
				require.NoError(t, err)
				for _, s := range steps[stepsql.FencedStep-1:] {
					step += s.SQL
				}
				table = at.Name + ".store"
			}
			const refusal = "stop all such processes, make a backup, and start again"
			older := startRelease(t, fencedOut, at, "old")
			do(t, older, peer.StartTraffic, newBook(t))
			for len(do(t, older, peer.Listed)) == 0 {
				do(t, older, peer.AwaitTraffic)
			}
			require.ErrorContains(t, runSQL(t, at, step), refusal)
			do(t, older, peer.AwaitTraffic)
			do(t, older, peer.StopTraffic)
			do(t, older, peer.Record, "ended/1")
			do(t, older, peer.Work)
			do(t, older, peer.Record, "due/1")

			list := func(name, report string, age time.Duration) string {
				report = fmt.Sprintf(report, time.Now().Add(-age).Format(time.RFC3339Nano))
				return fmt.Sprintf("INSERT INTO %s (name, value) VALUES ('workers/%s', '%s');", table, name, report)
			}
			const process, stream = `{"process":{},"seen_at":%q}`, `{"streams":[{"seen_at":%q}]}`
			const streamLife = 2 * registry.ConfirmInterval
			require.ErrorContains(t, runSQL(t, at, list("a", process, registry.ReportLife-time.Minute)+step), refusal)
			require.ErrorContains(t, runSQL(t, at, list("a", stream, streamLife-time.Minute)+step), refusal)
			require.NoError(t, runSQL(t, at, list("a", process, registry.ReportLife+time.Second)+
				list("b", stream, streamLife+time.Second)+list("c", `{"streams":[{"left":true,"seen_at":%q}]}`, 0)+step))

			if kind == "sqlite" {
				pool := openSQL(t, at)
				defer pool.Close()
				first, err := sqlite.New(t.Context(), pool, nil)
				require.NoError(t, err)
				do(t, peer.Worker{DB: first}, peer.Record, "current/1")
				require.NoError(t, first.Close())
			}
			_, err := older.Do(t.Context(), peer.Record, "late/1")
			require.Error(t, err)
			db := openForTest(t, at)
			requireShutOut(t, older, db, append([]peer.Verb{peer.Send}, peer.Writes...))
			assert.Contains(t, do(t, peer.Worker{DB: db, Name: "new"}, peer.Work), "due/1")
		})
	}
}
