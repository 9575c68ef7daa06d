//go:build unix

package upgrade

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

const root = "../.."

// The next step of the schemas: optional columns in tables that all versions write to, an index and a table.
const (
	nextSQLite = `
ALTER TABLE {p}latest_values ADD COLUMN note TEXT;
ALTER TABLE {p}occurrences ADD COLUMN note TEXT;
CREATE INDEX {p}latest_values_note ON {p}latest_values (note, owner_key, name) WHERE note IS NOT NULL;
CREATE TABLE {p}notes (note TEXT NOT NULL PRIMARY KEY, author TEXT NOT NULL) STRICT, WITHOUT ROWID;
`
	nextPostgres = `
ALTER TABLE {s}.latest_values ADD COLUMN note text COLLATE "C";
ALTER TABLE {s}.occurrences ADD COLUMN note text COLLATE "C";
CREATE INDEX latest_values_note ON {s}.latest_values (note, owner_key, name) WHERE note IS NOT NULL;
CREATE TABLE {s}.notes (note text COLLATE "C" NOT NULL PRIMARY KEY, author text COLLATE "C" NOT NULL);
`
)

// built has the programs that take long to build, for all tests. They are built one after another, because builds that run at the
// same time would each compile what they share.
var built struct {
	sync.Mutex
	folder        string
	released      peer.Program
	releasedTests string
	next          string
}

func TestMain(m *testing.M) {
	m.Run()
	_ = os.RemoveAll(built.folder)
}

// buildOnce fills a field of built at its first use.
func buildOnce[Path ~string](t *testing.T, program *Path, buildInto func(folder string) Path) Path {
	built.Lock()
	defer built.Unlock()
	if built.folder == "" {
		var err error
		built.folder, err = os.MkdirTemp("", "programs")
		require.NoError(t, err)
	}
	if *program == "" {
		*program = buildInto(built.folder)
	}
	return *program
}

func releasedProgram(t *testing.T) peer.Program {
	return buildOnce(t, &built.released, func(folder string) peer.Program { return peer.BuildInto(t, folder) })
}

// releasedTestsProgram returns the program of these tests as the newest release has it.
func releasedTestsProgram(t *testing.T) string {
	return buildOnce(t, &built.releasedTests, func(folder string) string {
		return build(t, release.Checkout(t, release.Newest), filepath.Join(folder, "released.test"), release.NoInlining)
	})
}

func nextProgram(t *testing.T) string {
	return buildOnce(t, &built.next, func(folder string) string { return buildNext(t, folder) })
}

// buildNext returns the program of these tests as the next version would have it: the schemas have one step more, which this version
// can live with.
func buildNext(t *testing.T, folder string) string {
	dir := t.TempDir()
	replaced := map[string]string{}
	add := func(file, text string) {
		from, err := filepath.Abs(filepath.Join(root, file))
		require.NoError(t, err)
		to := filepath.Join(dir, strings.ReplaceAll(file, "/", "_"))
		require.NoError(t, os.WriteFile(to, []byte(text), 0o600))
		replaced[from] = to
	}
	edit := func(file, pattern, replacement string) {
		text, err := os.ReadFile(filepath.Join(root, file))
		require.NoError(t, err)
		expression := regexp.MustCompile(pattern)
		require.Regexp(t, expression, string(text), "%s has changed: change this test, too", file)
		add(file, expression.ReplaceAllString(string(text), replacement))
	}
	oldest := `(var oldestLibrary = map\[int\]int\{[^}]*)`
	for database, step := range map[string]struct {
		file, text string
		version    int
	}{
		"sqlite/sqlitedb": {"%04d_next.sql", nextSQLite, len(sqlite.Migrations()) + 1},
		"postgres":        {"%d_next.sql", nextPostgres, len(postgres.Migrations()) + 1},
	} {
		edit("store/"+database+"/schema.go", oldest, fmt.Sprintf("$1, %d: 1", step.version))
		add("store/"+database+"/migrations/"+fmt.Sprintf(step.file, step.version), step.text)
	}
	edit("store/mongo/migrate.go", `(var steps = \[\]step\{.*)\}`, `$1, {oldestLibrary: 1, run: createRows}}`)
	overlay, err := json.Marshal(map[string]any{"Replace": replaced})
	require.NoError(t, err)
	list := filepath.Join(dir, "overlay.json")
	require.NoError(t, os.WriteFile(list, overlay, 0o600))
	return build(t, root, filepath.Join(folder, "next.test"), "-overlay", list)
}

// build compiles this package in a copy of the module, and returns the program's path.
func build(t *testing.T, module, program string, flags ...string) string {
	cmd := exec.CommandContext(t.Context(), "go", append(append([]string{"test", "-c", "-vet=off", "-ldflags=-s", "-o", program}, flags...), "./internal/upgrade")...) //nolint:gosec // constants
	cmd.Dir = module
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return program
}
