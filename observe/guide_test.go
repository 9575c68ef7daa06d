package observe_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func readText(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(content)
}

// firstKey is where the keys begin in the arguments of a logger's methods.
var firstKey = map[string]int{"With": 0, "Info": 1, "Warn": 1, "Error": 1, "InfoContext": 2, "WarnContext": 2, "ErrorContext": 2, "Log": 3}

// Nobody adds a key to the log without a line in the reference, or in the list of this package's documentation.
func TestLogKeysAreDocumented(t *testing.T) {
	guide, keys := readText(t, "../docs/reference/telemetry.md"), map[string]bool{}
	for _, item := range regexp.MustCompile(`(?m)^//   - ([a-z_, ]+):`).FindAllStringSubmatch(readText(t, "doc.go"), -1) {
		guide += "`" + strings.ReplaceAll(item[1], ", ", "` `") + "`"
	}
	for _, folder := range []string{"occurrence", "relay", "ack", "ack/internal/letters", "ack/internal/receiver", "eventlog", "retention", "idempotency", "projection", "once", "app"} {
		files, err := filepath.Glob("../" + folder + "/*.go")
		require.NoError(t, err)
		for _, path := range files {
			if strings.HasSuffix(path, "_test.go") {
				continue
			}
			file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
			require.NoError(t, err)
			ast.Inspect(file, func(n ast.Node) bool {
				call, _ := n.(*ast.CallExpr)
				if call == nil {
					return true
				}
				method, _ := call.Fun.(*ast.SelectorExpr)
				if method == nil {
					return true
				}
				if receiver, _ := method.X.(*ast.Ident); receiver != nil && slices.Contains([]string{"http", "datasubject", "meta"}, receiver.Name) { // no loggers
					return true
				}
				first, logs := firstKey[method.Sel.Name]
				for i := first; logs && i+1 < len(call.Args); i += 2 {
					if key, ok := call.Args[i].(*ast.BasicLit); assert.True(t, ok, "%s: a key of %s is no literal", path, method.Sel.Name) {
						name, err := strconv.Unquote(key.Value)
						require.NoError(t, err)
						keys[name] = true
						assert.Contains(t, guide, "`"+name+"`", "%s has a new key", path)
					}
				}
				return true
			})
		}
	}
	assert.Greater(t, len(keys), 20)
}
