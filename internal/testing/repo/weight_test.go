package repo_test

import (
	"bytes"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const libraryPath = "github.com/countersign/countersign/"

// goList returns the words that go list prints.
func goList(t *testing.T, args ...string) []string {
	t.Helper()
	var diagnostics bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"list"}, args...)...)
	cmd.Stderr = &diagnostics
	out, err := cmd.Output()
	require.NoError(t, err, diagnostics.String())
	return strings.Fields(string(out))
}

// The engine is in every program, so everybody compiles what it imports.
func TestEngineImportsLittle(t *testing.T) {
	const engine = libraryPath + "store/engine"
	modules := goList(t, "-deps", "-f", "{{with .Module}}{{if not .Main}}{{.Path}}{{end}}{{end}}", engine)
	slices.Sort(modules)
	assert.Equal(t, []string{"github.com/robfig/cron/v3", "golang.org/x/text"}, slices.Compact(modules))

	// Templates look methods up by any name. The linker then keeps all exported methods of the program.
	packages := goList(t, "-deps", libraryPath+"store/memory", libraryPath+"store/sqlite", libraryPath+"store/postgres")
	assert.False(t, slices.Contains(packages, "text/template"), "a backend imports text/template")
}

// The operators' reader, export, import and verification are much code, which a worker never calls.
func TestBackendsImportNoOperatorsCode(t *testing.T) {
	const internal = libraryPath + "store/engine/internal/"
	backends := goList(t, "-deps", libraryPath+"store/memory", libraryPath+"store/sqlite",
		libraryPath+"store/postgres", libraryPath+"store/mongo")
	tools := goList(t, "-deps", libraryPath+"ops/command")
	for _, name := range []string{"inspector", "inspector/outcomes", "verify", "transfer"} {
		assert.True(t, slices.Contains(tools, internal+name), "the search does not find %s in the CLI", name)
		assert.False(t, slices.Contains(backends, internal+name), "a backend imports %s", name)
	}
}

// A package compiles the methods of each generic type that it can reach from what it uses: see store/engine/internal/table.
func TestUsersCompileNoGenericsOfTheEngine(t *testing.T) {
	tier.Slow(t)
	prefixes := []string{"internal/table.(*Table[", "internal/table.(*Query[", "internal/table.(*Read[", "internal/table.(*Write[", "internal/txn.(*Batcher[*"}
	instancesIn := func(pkg string) (found []string) {
		object, err := os.ReadFile(goList(t, "-export", "-f", "{{.Export}}", libraryPath+pkg)[0])
		require.NoError(t, err)
		for _, prefix := range prefixes {
			if _, rest, ok := bytes.Cut(object, []byte(prefix+libraryPath)); ok {
				argument, _, _ := bytes.Cut(rest, []byte("]"))
				found = append(found, prefix+string(argument)+"])")
			}
		}
		return found
	}
	require.NotEmpty(t, instancesIn("store/engine/internal/verify"), "the search finds no tables")
	require.Contains(t, strings.Join(instancesIn("store/engine/internal/events"), " "), "Batcher", "the search finds no batcher")

	for _, pkg := range []string{"store/engine", "store/memory", "store/sqlite", "store/postgres", "store/mongo", "examples/quickstart"} {
		assert.Empty(t, instancesIn(pkg), "%s can reach these types from engine.Store or engine.Tx. "+
			"Look at their fields, and at the signatures of all their methods, and so on. Make such a method a function.", pkg)
	}
}

// For a struct that is a type argument, the compiler generates all promoted methods again, in each package that can
// reach the generic type. A store has a hundred of them: see port.Unwrapped.
func TestUsersCompileNoMethodOfTheStore(t *testing.T) {
	countCopies := func(pkg string) (copies int) {
		for _, function := range compiledFunctions(t, pkg) {
			if strings.HasSuffix(function.name, ".CommitOwner") {
				copies++
			}
		}
		return copies
	}
	require.Positive(t, countCopies(libraryPath+"store/engine"), "the search finds no method of the store")
	assert.Zero(t, countCopies("./testdata/user"), "a user's package compiles the methods of a store or a transaction. "+
		"Pass a pointer to that struct as the type argument.")
}

// A compiledFunction is a symbol of machine code.
type compiledFunction struct {
	name  string
	bytes int
}

// compiledFunctions compiles a package or a file, and returns its functions, also those that the compiler has generated.
func compiledFunctions(t *testing.T, pkg string) (functions []compiledFunction) {
	t.Helper()
	archive := goList(t, "-export", "-f", "{{.Export}}", pkg)[0]
	symbols, err := exec.CommandContext(t.Context(), "go", "tool", "nm", "-size", archive).Output()
	require.NoError(t, err)
	for line := range strings.Lines(string(symbols)) {
		if fields := strings.Fields(line); len(fields) > 3 && strings.EqualFold(fields[2], "T") { // address, size, kind, name
			size, err := strconv.Atoi(fields[1])
			require.NoError(t, err)
			functions = append(functions, compiledFunction{name: strings.Join(fields[3:], " "), bytes: size})
		}
	}
	return functions
}

// The author of a backend builds the command without the drivers of the built-in ones.
func TestCommandLinksNoDriver(t *testing.T) {
	modules := goList(t, "-deps", "-f", "{{with .Module}}{{if not .Main}}{{.Path}}{{end}}{{end}}", libraryPath+"ops/command")
	slices.Sort(modules)
	assert.Equal(t, []string{"github.com/robfig/cron/v3", "golang.org/x/sys", "golang.org/x/text"}, slices.Compact(modules))
}
