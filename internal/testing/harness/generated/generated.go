// Package generated keeps the generated parts of the manual equal to the code that they describe.
//
// A part lies between two comments in a Markdown page:
//
//	<!-- generated: metrics -->
//	<!-- end -->
//
// A test builds the part from the code and calls [Check]. "make generate-go" runs those tests so that they write their parts.
package generated

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	writeVariable = "COUNTERSIGN_WRITE_DOCS"
	endComment    = "<!-- end -->"
)

// Check fails the test unless the named part of the page is text. If COUNTERSIGN_WRITE_DOCS is set, it writes the part instead.
func Check(t *testing.T, page, name, text string) {
	t.Helper()
	content, err := os.ReadFile(page)
	require.NoError(t, err)
	startComment := "<!-- generated: " + name + " -->"
	before, rest, hasStart := strings.Cut(string(content), startComment)
	part, after, hasEnd := strings.Cut(rest, endComment)
	require.True(t, hasStart && hasEnd, "%s lacks %s or its %s", page, startComment, endComment)

	want := "\n\n" + strings.TrimSpace(text) + "\n\n"
	if os.Getenv(writeVariable) == "" {
		assert.Equal(t, want, part, "%s is out of date: run make generate-go", page)
		return
	}
	require.NoError(t, os.WriteFile(page, []byte(before+startComment+want+endComment+after), 0o600))
}

// Table returns a Markdown table.
func Table(header []string, rows [][]string) string {
	var table strings.Builder
	writeRow(&table, header)
	table.WriteString(strings.Repeat("|---", len(header)) + "|\n")
	for _, row := range rows {
		writeRow(&table, row)
	}
	return table.String()
}

func writeRow(table *strings.Builder, cells []string) {
	for _, cell := range cells {
		oneLine := strings.Join(strings.Fields(cell), " ")
		table.WriteString("| " + strings.ReplaceAll(oneLine, "|", `\|`) + " ")
	}
	table.WriteString("|\n")
}
