package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

const library = `package library

type Store interface{ Read() }
type Options struct{ Name string }

func Open() {}
`

const program = `package main

import "flag"

type command struct {
	name string
	run  func()
}

type item struct {
	State string "json:\"state\""
	Count int    "json:\"count\""
}

var flags flag.FlagSet
var commands = []command{{name: "list", run: list}, {name: "show"}}

func printJSON(any) {}
func main()         { flags.StringVar(nil, "tables", "", "") }

func list() {
	flags.IntVar(nil, "limit", 0, "")
	printJSON(struct{ Items []item }{})
}
`

// writeTree returns a folder with the library and the program, after pairs of replacements.
func writeTree(t *testing.T, replacements ...string) string {
	edit := strings.NewReplacer(replacements...)
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, fstest.MapFS{
		"go.mod":                  {Data: []byte("module example.com/library\n\ngo 1.26.0\n")},
		"library.go":              {Data: []byte(edit.Replace(library))},
		"cmd/countersign/main.go": {Data: []byte(edit.Replace(program))},
	}))
	return dir
}

func findBreaks(t *testing.T, replacements ...string) string {
	released := writeTree(t)
	current := writeTree(t, replacements...)
	ofAPI, err := compareModules(released, current, ".", fromSource)
	require.NoError(t, err)
	ofCommand, err := compareCommands(released, current)
	require.NoError(t, err)
	return strings.Join(append(ofAPI, ofCommand...), "\n")
}

func TestAdditionsBreakNothing(t *testing.T) {
	require.Empty(t, findBreaks(t,
		"Name string", "Name, Other string",
		`{name: "show"}`, `{name: "show", run: list}, {name: "find"}`,
		"Items []item", "Items, More []item",
	))
}

func TestEachKindOfBreakIsFound(t *testing.T) {
	breaks := findBreaks(t,
		"Open", "Connect",
		"Read()", "Read(); Write()",
		"Name string", "Name string; Tags []string",
		`"show"`, `"tell"`,
		`"limit"`, `"max"`,
		`"tables"`, `"schema"`,
		`\"state\"`, `\"state,omitzero\"`,
		"Count int", "Count string",
	)
	for _, want := range []string{
		"Open: removed",
		"Store.Write: added",
		"Options: old is comparable, new is not",
		"countersign show:",
		"countersign list -limit",
		"countersign list -tables",
		"countersign list JSON .Items[].state (always present)",
		"countersign list JSON .Items[].count (int)",
	} {
		require.Contains(t, breaks, want)
	}
}

func TestCommandIsFollowedIntoItsPackage(t *testing.T) {
	moved := writeTree(t, "package main", "package command", "func main()", "func Main()", `"limit"`, `"max"`)
	require.NoError(t, os.Rename(filepath.Join(moved, "cmd"), filepath.Join(moved, "ops")))
	require.NoError(t, os.Rename(filepath.Join(moved, "ops/countersign"), filepath.Join(moved, "ops/command")))
	breaks, err := compareCommands(writeTree(t), moved)
	require.NoError(t, err)
	require.Equal(t, []string{"countersign list -limit (IntVar): removed or changed"}, breaks)
}

func TestFlagsOfATableAreCompared(t *testing.T) {
	withFlag := func(name string) string {
		dir := writeTree(t,
			`import "flag"`, `import ("flag"; "os")`,
			`flags.StringVar(nil, "tables", "", "")`,
			`flags.Func("`+name+`", "help", nil); flags.SetOutput(os.Stdout); flags.Parse(os.Args[2:])`,
		)
		require.NoError(t, os.MkdirAll(filepath.Join(dir, flagTable), 0o700))
		return dir
	}
	moved := withFlag("tables")
	breaks, err := compareCommands(writeTree(t), moved)
	require.NoError(t, err)
	require.Empty(t, breaks)

	breaks, err = compareCommands(moved, withFlag("schema"))
	require.NoError(t, err)
	require.Contains(t, breaks, "countersign list -tables (Func): removed or changed")
}
