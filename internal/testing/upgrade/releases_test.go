//go:build unix && releases

package upgrade

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// releasedPeers are empty until a test needs them. CI builds only that of the newest release.
var releasedPeers = map[release.Commit]*peer.Program{release.Newest: new(peer.Program), fencedOut: new(peer.Program)}

func releasedProgram(t *testing.T, commit release.Commit) peer.Program {
	build := func(folder string) peer.Program { return peer.BuildInto(t, commit, folder) }
	return buildOnce(t, releasedPeers[commit], build)
}

// releasedOpen is a program for a release. It opens a store, and prints the versions if their mismatch keeps it from that.
const releasedOpen = `package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/store"
)

func main() {
	_, err := processes.Place{Kind: os.Args[1], Name: os.Args[2]}.Open(context.Background())
	if version, ok := errors.AsType[*store.SchemaVersionError](err); ok {
		fmt.Printf("needs %d, knows %d", version.Oldest, version.Known)
		return
	}
	fmt.Print(err)
}
`

// No release up to 0.13 can open a migrated store. Those before 0.5 check that in another way than the later ones, so
// the last of them is built too.
func TestReleaseBelowTheFloorIsRefused(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	dir := filepath.Join(release.Checkout(t, release.Fourth), "open")
	require.NoError(t, os.Mkdir(dir, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(releasedOpen), 0o600))
	program := filepath.Join(dir, "open")
	runGo(t, dir, "build", release.NoInlining, "-ldflags=-s", "-o", program, ".")

	for name, refusal := range map[string]string{
		"sqlite":   "needs 18, knows 7",
		"postgres": "needs 18, knows 7",
		"mongo":    "needs 5, knows 1",
		sharded:    "needs 5, knows 1",
	} {
		t.Run(name, func(t *testing.T) {
			at := restore(t, release.Fifth.Short(), name)
			openAsRelease := func() string {
				out, err := exec.CommandContext(t.Context(), program, at.Kind, at.Name).CombinedOutput() //nolint:gosec // built by the test
				require.NoError(t, err, "%s", out)
				return string(out)
			}
			require.Equal(t, "<nil>", openAsRelease(), "before the migration")
			use(t, at, newClock(time.Now()), func(processes.Database) {})
			assert.Equal(t, refusal, openAsRelease())
		})
	}
}
