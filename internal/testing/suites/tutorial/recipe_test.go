package tutorial

import (
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The harness of recipes needs the shop's handlers in a compiled file. Each declaration there must be the page's.
func TestRecipeHasTheCodeOfThePage(t *testing.T) {
	files := map[string]string{}
	for _, b := range readBlocks(t) {
		switch b.language {
		case "go":
			files[b.file] = b.text
		case "diff":
			files[b.file] = applyDiff(t, files[b.file], b.text)
		}
	}
	program := strings.Join(slices.Collect(maps.Values(files)), "\n")

	source, err := os.ReadFile(root + "/internal/testing/repo/snippets/tutorial/shop_test.go")
	require.NoError(t, err)
	_, declarations, hasImports := strings.Cut(string(source), "\n)\n\n")
	require.True(t, hasImports)
	for declaration := range strings.SplitSeq(declarations, "\n\n") {
		assert.Contains(t, program, declaration)
	}
}
