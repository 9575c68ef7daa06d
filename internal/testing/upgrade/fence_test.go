//go:build unix && releases

package upgrade

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// withOlderProcess runs a test with a process of the newest release, on each database and each layout of MongoDB.
func withOlderProcess(t *testing.T, test func(t *testing.T, at processes.Place, start func() *peer.Process)) {
	tier.Slow(t)
	t.Parallel()
	released := releasedProgram(t)
	for _, name := range []string{"sqlite", "postgres", "mongo", sharded} {
		t.Run(name, func(t *testing.T) {
			var at processes.Place
			if name == sharded {
				at = restore(t, release.Newest.Short(), name)
			} else {
				at = newPlace(t, name)
			}
			test(t, at, func() *peer.Process {
				older, err := released.Start(t, peerDatabase(at), "old")
				require.NoError(t, err)
				do(t, older, peer.Prepare)
				return older
			})
		})
	}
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
		do(t, older, peer.StartTraffic)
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
	})
}

// requireShutOut checks that a process of the release changes nothing, although each of its requests has work to do.
func requireShutOut(t *testing.T, older peer.Peer, db processes.Database, writes []peer.Verb) {
	before := exportOf(t, processes.EngineOf(db))
	for _, verb := range slices.Concat(writes, []peer.Verb{peer.Work, peer.Publish, peer.Prune, peer.Retain}) {
		done, err := older.Do(t.Context(), verb, "ended/2")
		assert.Empty(t, done, verb)
		_, isMongo := db.(*mongo.Store)
		switch {
		case isMongo && slices.Contains([]peer.Verb{peer.Work, peer.Publish, peer.Prune}, verb): // it finds nothing
		case isMongo && verb == peer.Record: // nor the job's kind
			assert.Error(t, err)
		default:
			assert.Regexp(t, "upgrade the library|this store was migrated", err, verb)
		}
	}
	require.Equal(t, string(before), string(exportOf(t, processes.EngineOf(db))))
}

// Users insert into new_jobs, and change the store's id. On SQLite, they lift the fence for other SQL.
func TestFenceLetsTheSQLOfUsersPass(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for _, kind := range []string{"sqlite", "postgres"} {
		t.Run(kind, func(t *testing.T) {
			at := restore(t, release.Newest.Short(), kind)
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
