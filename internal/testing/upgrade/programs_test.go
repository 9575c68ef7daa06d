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

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const root = "../../.."

// The next step of the schemas: optional columns in tables that all versions write to, an index and a table.
// Transactions write to occurrences and outbox in either order, so a step that locks one after the other can deadlock.
const (
	nextSQLite = `
ALTER TABLE {p}latest_values ADD COLUMN note TEXT;
ALTER TABLE {p}occurrences ADD COLUMN note TEXT;
ALTER TABLE {p}outbox ADD COLUMN note TEXT;
CREATE INDEX {p}latest_values_note ON {p}latest_values (note, owner_key, name) WHERE note IS NOT NULL;
CREATE TABLE {p}notes (note TEXT NOT NULL PRIMARY KEY, author TEXT NOT NULL) STRICT, WITHOUT ROWID;
`
	nextPostgres = `
ALTER TABLE {s}.latest_values ADD COLUMN note text COLLATE "C";
ALTER TABLE {s}.occurrences ADD COLUMN note text COLLATE "C";
ALTER TABLE {s}.outbox ADD COLUMN note text COLLATE "C";
CREATE INDEX latest_values_note ON {s}.latest_values (note, owner_key, name) WHERE note IS NOT NULL;
CREATE TABLE {s}.notes (note text COLLATE "C" NOT NULL PRIMARY KEY, author text COLLATE "C" NOT NULL);
`
)

// built has the programs that take long to build, for all tests. They are built one after another, because builds that run at the
// same time would each compile what they share.
var built struct {
	sync.Mutex
	folder string
	next   string
}

func TestMain(m *testing.M) {
	m.Run()
	_ = os.RemoveAll(built.folder)
}

// buildOnce fills a variable at its first use.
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

func nextProgram(t *testing.T) string {
	return buildOnce(t, &built.next, func(folder string) string { return buildNext(t, folder) })
}

// migrateToNext runs the migration of the next version in another process.
func migrateToNext(t *testing.T, next string, at processes.Place) {
	out, err := exec.CommandContext(t.Context(), next, at.Kind, at.Name).CombinedOutput()
	assert.NoError(t, err, "%s", out)
}

// buildNext returns a program that migrates a store as the next version would: the schemas have one step more, which this version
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
	for source, step := range map[string]struct {
		file, text string
		version    int
	}{
		"store/sqlite/internal/steps/steps.go": {"%04d_next.sql", nextSQLite, len(sqlite.Migrations()) + 1},
		"store/postgres/schema.go":             {"%d_next.sql", nextPostgres, len(postgres.Migrations()) + 1},
	} {
		edit(source, oldest, fmt.Sprintf("$1, %d: 1", step.version))
		add(filepath.Dir(source)+"/migrations/"+fmt.Sprintf(step.file, step.version), step.text)
	}
	edit("store/mongo/migrate.go", `(?s)(var steps = \[\]step\{.*?,)\n\}`, `$1 {oldestLibrary: 1, run: createRows}}`)
	overlay, err := json.Marshal(map[string]any{"Replace": replaced})
	require.NoError(t, err)
	list := filepath.Join(dir, "overlay.json")
	require.NoError(t, os.WriteFile(list, overlay, 0o600))
	program := filepath.Join(folder, "next")
	runGo(t, root, "build", "-overlay", list, "-ldflags=-s", "-o", program, "./internal/testing/release/testdata/migrate")
	return program
}

func runGo(t *testing.T, dir string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}
