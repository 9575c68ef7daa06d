package sqlite_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// mountDisk returns the folder of a file system of this size, and a function that changes the size.
func mountDisk(t *testing.T, size int64) (folder string, resize func(size int64)) {
	t.Helper()
	folder = t.TempDir()
	if err := syscall.Mount("tmpfs", folder, "tmpfs", 0, fmt.Sprint("size=", size)); err != nil {
		t.Skip("no small disk can be mounted: ", err)
	}
	t.Cleanup(func() { assert.NoError(t, syscall.Unmount(folder, syscall.MNT_DETACH)) })
	return folder, func(size int64) {
		require.NoError(t, syscall.Mount("tmpfs", folder, "tmpfs", syscall.MS_REMOUNT, fmt.Sprint("size=", size)))
	}
}

// These are the steps of docs/run/disk-full.md. The store fills its disk with more than one step of pruning can log.
func TestStepsForAFullDisk(t *testing.T) {
	tier.Thorough(t)
	const diskBytes, minFreedBytes = 72 << 20, 32 << 20
	for name, test := range map[string]struct {
		answerBytes int
		isByService bool // the service's own retention needs no checkpoint by hand
	}{
		"an operator prunes": {answerBytes: 1_000_000},
		"the service prunes": {answerBytes: 200_000, isByService: true},
	} {
		t.Run(name, func(t *testing.T) {
			folder, resize := mountDisk(t, diskBytes)
			path := filepath.Join(folder, "shop.db")
			service, err := sqlite.Open(t.Context(), path, nil)
			require.NoError(t, err)
			defer func() { assert.NoError(t, service.Close()) }()
			answers := 0
			answer := func() error {
				m := once.Message{Handler: "render", ID: fmt.Sprint(answers), PublishedNow: true}
				_, err := once.Do(t.Context(), service, m, func(context.Context, *sqlite.Tx) (string, error) {
					return strings.Repeat("x", test.answerBytes), nil
				})
				if err == nil {
					answers++
				}
				return err
			}
			for failures := 0; failures < 3; {
				if err := answer(); err != nil {
					var unavailable *store.UnavailableError
					require.ErrorAs(t, err, &unavailable)
					require.Equal(t, "disk full", unavailable.Reason)
					failures++
				}
			}

			// Its checkpoint fails, which the store must remember.
			require.NoError(t, service.InTx(t.Context(), func(context.Context, *sqlite.Tx) error { return nil }))

			log, err := os.Stat(path + "-wal")
			require.NoError(t, err)
			freed := max(log.Size(), minFreedBytes)
			resize(diskBytes + freed)
			pruner := service
			if !test.isByService {
				pruner, err = sqlite.Open(t.Context(), path, nil)
				require.NoError(t, err)
				defer func() { assert.NoError(t, pruner.Close()) }()
				_, err = pruner.DB().ExecContext(t.Context(), "PRAGMA wal_checkpoint(TRUNCATE)")
				require.NoError(t, err)
			}
			pruned, err := retention.PruneAll(t.Context(), pruner, retention.Policy{Answers: time.Nanosecond}, nil)
			require.NoError(t, err)
			assert.Equal(t, answers, pruned.Answers)
			t.Logf("%d answers, a log of %d MiB, %d MiB freed", answers, log.Size()>>20, freed>>20)

			require.NoError(t, answer())
			violations, err := storeadmin.Verify(t.Context(), service.Store, nil)
			require.NoError(t, err)
			assert.Empty(t, violations)
		})
	}
}

// A running service has commits in its log for which the database file must still grow. The first step of pruning is
// too large for the disk, and must not take the space for that.
func TestPruningWhileTheFileHasToGrow(t *testing.T) {
	tier.Slow(t)
	const answers, answerBytes, freeBytes = 60, 50_000, 2 << 20
	folder, resize := mountDisk(t, 32<<20)
	db, err := sqlite.Open(t.Context(), filepath.Join(folder, "shop.db"), nil)
	require.NoError(t, err)
	defer func() { assert.NoError(t, db.Close()) }()
	for n := range answers {
		if n == answers-1 { // only the last answer stays in the log
			_, err := db.DB().ExecContext(t.Context(), "PRAGMA wal_checkpoint(TRUNCATE)")
			require.NoError(t, err)
		}
		m := once.Message{Handler: "render", ID: fmt.Sprint(n), PublishedNow: true}
		_, err := once.Do(t.Context(), db, m, func(context.Context, *sqlite.Tx) (string, error) {
			return strings.Repeat("x", answerBytes), nil
		})
		require.NoError(t, err)
	}
	var disk syscall.Statfs_t
	require.NoError(t, syscall.Statfs(folder, &disk))
	resize(int64(disk.Blocks-disk.Bfree)*int64(disk.Bsize) + freeBytes) //nolint:gosec,unconvert // types differ by platform

	pruned, err := retention.PruneAll(t.Context(), db, retention.Policy{Answers: time.Nanosecond}, nil)
	require.NoError(t, err)
	assert.Equal(t, answers, pruned.Answers)
}

// The store refuses to write after its log was removed, as by a restore. The checkpoint of pruning is a write too.
func TestPruningMakesNoCheckpointOfARemovedLog(t *testing.T) {
	path := migratedFile(t)
	db, err := sqlite.Open(t.Context(), path, nil)
	require.NoError(t, err)
	defer db.Close()
	_, err = retention.PruneAll(t.Context(), db, retention.Policy{Answers: time.Hour}, nil) // it opens a reader
	require.NoError(t, err)
	message := once.Message{Handler: "render", ID: "1", PublishedNow: true}
	_, err = once.Do(t.Context(), db, message, func(context.Context, *sqlite.Tx) (string, error) {
		return largePayload, nil
	})
	require.NoError(t, err)
	before, err := os.Stat(path)
	require.NoError(t, err)
	require.NoError(t, os.Remove(path+"-wal"))

	_, err = db.Prune(t.Context(), retention.Policy{Answers: time.Nanosecond})
	require.ErrorContains(t, err, "moved, removed or replaced")
	after, err := os.Stat(path)
	require.NoError(t, err)
	assert.Equal(t, before.Size(), after.Size())
}

func TestFullDiskMakesNoCheckpointOfARemovedLog(t *testing.T) {
	s, path := openWithQuota(t)
	require.Error(t, execInTx(t.Context(), s, "INSERT INTO documents VALUES (zeroblob(500000))"))
	before, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, os.Remove(path+"-wal"))

	require.ErrorContains(t, execInTx(t.Context(), s, "DELETE FROM documents"), "moved, removed or replaced")
	after, err := os.ReadFile(path)
	require.NoError(t, err)
	assert.True(t, string(before) == string(after), "the file has changed")
}

// SQLite reports a limit of the file size like a quota. The limit holds for a whole process, so the test starts one.
func TestQuotaIsAWriteErrorAndCausesACheckpoint(t *testing.T) {
	const variable = "COUNTERSIGN_TEST_FILE_WITH_QUOTA"
	path := os.Getenv(variable)
	if path == "" {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), variable+"="+migratedFile(t))
		out, err := child.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}
	s, err := sqlite.Open(t.Context(), path, nil)
	require.NoError(t, err)
	defer s.Close()
	require.NoError(t, execInTx(t.Context(), s, "CREATE TABLE documents AS SELECT randomblob(100000) AS body"))
	require.NoError(t, s.DB().PingContext(t.Context())) // with another connection, closing the writer's leaves the log
	var usual syscall.Rlimit
	require.NoError(t, syscall.Getrlimit(syscall.RLIMIT_FSIZE, &usual))
	require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: 2 << 20, Max: usual.Max}))
	defer func() { assert.NoError(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &usual)) }()

	const update = "UPDATE documents SET body = randomblob(100000)" // only the log grows
	for n := 0; execInTx(t.Context(), s, update) == nil; n++ {
		require.Less(t, n, 100, "the limit has no effect")
	}
	assert.ErrorContains(t, port.Of(s).Processes().WriteError(), "quota")
	assert.NoError(t, execInTx(t.Context(), s, update))
}
