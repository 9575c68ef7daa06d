package engine_test

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "write the golden files")

func requireGolden(t *testing.T, file, got string) {
	t.Helper()
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(got), 0o600))
	}
	want, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, string(want), got)
}

// The order of columns, and the order and number of indexes, are stored format: a change needs a migration on every backend.
func TestTablesKeepTheirFormat(t *testing.T) {
	types := map[driver.Type]string{driver.Integer: "integer", driver.Text: "text", driver.Bytes: "bytes"}
	var text strings.Builder
	for _, table := range engine.Tables() {
		fmt.Fprintf(&text, "%s key=%d\n", table.Name, table.Key)
		for i, column := range table.Columns {
			fmt.Fprintf(&text, "\t%d %s %s optional=%t\n", i, column.Name, types[column.Type], column.Optional)
		}
		for _, index := range table.Indexes {
			fmt.Fprintf(&text, "\tindex %+v\n", *index)
		}
	}
	requireGolden(t, "testdata/tables.golden", text.String())
}
