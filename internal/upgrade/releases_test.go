//go:build unix && releases

package upgrade

import (
	"fmt"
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

// releasedPeer is empty until a test needs it.
var releasedPeer peer.Program

// releasedProgram returns the only program that CI builds inside a release.
func releasedProgram(t *testing.T) peer.Program {
	return buildOnce(t, &releasedPeer, func(folder string) peer.Program { return peer.BuildInto(t, folder) })
}

// Processes of the newest release work on a store while this version migrates it, and with it after that.
func TestManyProcessesOfTheNewestReleaseWorkWithThisVersion(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	var released string
	buildOnce(t, &released, func(folder string) string {
		program := filepath.Join(folder, "released.test")
		runGo(t, release.Checkout(t, release.Newest), "test", "-c", "-vet=off", "-ldflags=-s", release.NoInlining, "-o", program, "./internal/upgrade")
		return program
	})
	processes.AtEachPlace(t, func(t *testing.T, at processes.Place) {
		steps, _ := sideBySide(t, at, released, func() {}) // the first new process migrates
		for _, program := range []string{released, os.Args[0]} {
			check := processes.Command(t, program, "TestCheckingVersion", at, fmt.Sprint(workerVariable, "=", steps))
			check.Stderr = nil
			out, err := check.CombinedOutput()
			assert.NoError(t, err, "%s", out)
		}
	})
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

// No release before 6918a618 can open a migrated store. Each refuses it in the same way, so only the last of them is built.
func TestReleaseBelowTheFloorIsRefused(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	dir := filepath.Join(release.Checkout(t, release.Fourth), "open")
	require.NoError(t, os.Mkdir(dir, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(releasedOpen), 0o600))
	program := filepath.Join(dir, "open")
	runGo(t, dir, "build", release.NoInlining, "-ldflags=-s", "-o", program, ".")

	for name, refusal := range map[string]string{
		"sqlite":   "needs 13, knows 7",
		"postgres": "needs 13, knows 7",
		"mongo":    "needs 3, knows 1",
		sharded:    "needs 3, knows 1",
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
