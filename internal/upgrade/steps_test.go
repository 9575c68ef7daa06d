//go:build unix

package upgrade

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// steps returns a line for each step of the schemas: the database, the step, and the SHA-256 of its statements.
func steps() (all []string) {
	for _, s := range sqlite.Migrations() {
		all = append(all, fmt.Sprintf("sqlite %d_%s %x", s.Version, s.Name, sha256.Sum256([]byte(s.SQL))))
	}
	for _, s := range postgres.Migrations() {
		all = append(all, fmt.Sprintf("postgres %d_%s %x", s.Version, s.Name, sha256.Sum256([]byte(s.SQL))))
	}
	return all
}

func countSteps(t *testing.T, version, kind string) (n int) {
	for line := range strings.Lines(string(fixture(t, version, stepsFile))) {
		if strings.HasPrefix(line, kind+" ") {
			n++
		}
	}
	return n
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
	t.Parallel()
	floor := release.Fifth.Short()
	assert.Equal(t, countSteps(t, floor, "sqlite"), sqlite.Migrations()[len(sqlite.Migrations())-1].OldestLibrary)
	assert.Equal(t, countSteps(t, floor, "postgres"), postgres.Migrations()[len(postgres.Migrations())-1].OldestLibrary)

	dir := filepath.Join(release.Checkout(t, release.Fourth), "open")
	require.NoError(t, os.Mkdir(dir, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(releasedOpen), 0o600))
	program := filepath.Join(dir, "open")
	out, err := exec.CommandContext(t.Context(), "go", "-C", dir, "build", release.NoInlining, "-o", program, ".").CombinedOutput() //nolint:gosec // a temporary folder
	require.NoError(t, err, "%s", out)

	for name, refusal := range map[string]string{
		"sqlite":   "needs 13, knows 7",
		"postgres": "needs 13, knows 7",
		"mongo":    "needs 3, knows 1",
		sharded:    "needs 3, knows 1",
	} {
		t.Run(name, func(t *testing.T) {
			at := restore(t, floor, name)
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

// Databases have run the steps of a release, and never run them again.
func TestReleasedStepsDoNotChange(t *testing.T) {
	now := steps()
	for _, version := range releases(t) {
		for line := range strings.Lines(string(fixture(t, version, stepsFile))) {
			step := line[:strings.LastIndex(line, " ")]
			assert.Contains(t, now, strings.TrimSpace(line), `step %[1]q of the schema was released in %[2]s, and has changed since.
Databases have run it and will not run it again, so they would never get your change.
Restore its file in migrations, and its number in oldestLibrary, as they are in that release. Put your change into a new step: see "Change the schema" in MAINTAINING.md.`, step, version)
		}
	}
}
