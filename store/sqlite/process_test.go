package sqlite_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestCrashLadder kills a child process at the statements of its work in turn.
func TestCrashLadder(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	storetest.CrashLadder(t, backendtest.SampleSteps(ladder(t), 13))
}

// TestCrashAppends kills child processes at random statements.
func TestCrashAppends(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	storetest.CrashAppends(t, ladder(t))
}

// ladder reaches a file, and steps around each statement.
func ladder(t *testing.T) storetest.Ladder {
	return storetest.Ladder{
		Effects: backendtest.Limit(400),
		New:     migratedFile,
		Open: func(ctx context.Context, path string, step func()) (storetest.Backend, error) {
			made, err := sqlite.Open(ctx, path, &sqlite.Options{BusyTimeout: patience})
			if err != nil {
				return nil, err
			}
			if err := made.Close(); err != nil {
				return nil, err
			}
			each := func(string) error { step(); return nil }
			return sqlite.New(ctx, faultyDB(t, path, &faults{before: each, after: each}), &sqlite.Options{BusyTimeout: patience})
		},
	}
}

// child runs one of this file's roles in another process.
func child(ctx context.Context, t *testing.T, role string, args ...string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.CommandContext(ctx, self, "-test.run=^TestChildProcess$")
	cmd.Env = append(os.Environ(), "COUNTERSIGN_CHILD="+role, "COUNTERSIGN_CHILD_ARGS="+strings.Join(args, "\n"))
	cmd.Stderr = os.Stderr
	return cmd
}

// TestChildProcess is what other tests run in processes of their own. Without a
// role it proves that a child needs one.
func TestChildProcess(t *testing.T) {
	args := strings.Split(os.Getenv("COUNTERSIGN_CHILD_ARGS"), "\n")
	switch role := os.Getenv("COUNTERSIGN_CHILD"); role {
	case "open and commit":
		openAndCommit(t, args[0], args[1])
	default:
		require.Empty(t, role)
	}
}

// Eight processes open one new file at once, migrate it, and commit.
func TestManyProcessesOpenOneNewFile(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	path := filepath.Join(t.TempDir(), "shared.db")
	var wg sync.WaitGroup
	for i := range 8 {
		cmd := child(t.Context(), t, "open and commit", path, strconv.Itoa(i))
		wg.Go(func() { assert.NoError(t, cmd.Run()) })
	}
	wg.Wait()
	s, err := sqlite.Open(t.Context(), path, &sqlite.Options{BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	img, err := durable.Recover(t.Context(), s, "shared")
	require.NoError(t, err)
	assert.EqualValues(t, 8*commitsOfAChild, img.Position)
	assert.Len(t, img.Inbox, 8*commitsOfAChild)
}

const commitsOfAChild = 25

// openAndCommit commits to an owner that other processes commit to as well.
func openAndCommit(t *testing.T, path, name string) {
	s, err := sqlite.Open(t.Context(), path, &sqlite.Options{BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	_, err = s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "shared", Mode: durable.EventHistory})
	require.NoError(t, err)
	for i := range commitsOfAChild {
		for {
			img, err := s.LoadOwner(t.Context(), durable.LoadOwner{Owner: "shared", Parts: &durable.Parts{}})
			require.NoError(t, err)
			c := commitTo("shared", img.Position)
			c.Inbox.ID = fmt.Sprint("message ", name, " ", i)
			c.Effects = nil
			_, err = s.CommitOwner(t.Context(), c)
			if errors.Is(err, countersign.ErrConflict) {
				continue // another process was first
			}
			require.NoError(t, err)
			break
		}
	}
}
