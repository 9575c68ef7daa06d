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

// releasedOpen is a program for a release. It prints the error of opening a file.
const releasedOpen = `package main

import (
	"context"
	"fmt"
	"os"

	"github.com/countersign/countersign/store/sqlite"
)

func main() {
	_, err := sqlite.Open(context.Background(), os.Args[1], nil)
	fmt.Print(err)
}
`

// No release before 1d212f7b can open a migrated store. Each refuses it in the same way, so one is built.
func TestReleaseBelowTheFloorIsRefused(t *testing.T) {
	t.Parallel()
	floor := release.Fourth.Short()
	assert.Equal(t, countSteps(t, floor, "sqlite"), sqlite.Migrations()[len(sqlite.Migrations())-1].OldestLibrary)
	assert.Equal(t, countSteps(t, floor, "postgres"), postgres.Migrations()[len(postgres.Migrations())-1].OldestLibrary)

	at := restore(t, release.Third.Short(), "sqlite")
	use(t, at, newClock(time.Now()), func(processes.Database) {})
	dir := release.Checkout(t, release.Third)
	require.NoError(t, os.Mkdir(filepath.Join(dir, "open"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "open", "main.go"), []byte(releasedOpen), 0o600))
	cmd := exec.CommandContext(t.Context(), "go", "run", "./open", at.Name) //nolint:gosec // a temporary file
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	assert.Contains(t, string(out), "needs a library that knows version 7, this one knows 6")
}

// Databases have run the steps of a release, and never run them again.
func TestReleasedStepsDoNotChange(t *testing.T) {
	now := steps()
	for _, version := range releases(t) {
		for line := range strings.Lines(string(fixture(t, version, stepsFile))) {
			step := line[:strings.LastIndex(line, " ")]
			assert.Contains(t, now, strings.TrimSpace(line), `step %[1]q of the schema was released in %[2]s, and has changed since.
Databases have run it and will not run it again, so they would never get your change.
Restore its file in migrations, and its number in oldestLibrary, as they are in that release. Put your change into a new step: see "Change the schema" in CONTRIBUTING.md.`, step, version)
		}
	}
}
