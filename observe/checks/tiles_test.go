package checks

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type panel struct {
	Title, Type string
	Targets     []struct {
		Expr    string
		Instant bool
	}
	FieldConfig struct {
		Defaults struct{ Mappings json.RawMessage }
	}
}

func readPanels(t *testing.T) []panel {
	t.Helper()
	content, err := os.ReadFile("../dashboard.json")
	require.NoError(t, err)
	var file struct{ Panels []panel }
	require.NoError(t, json.Unmarshal(content, &file))
	return file.Panels
}

// A tile's query is "PROBLEMS or ZERO". The first part has no value unless it is positive, and the second has none
// unless the store is known to answer.
func TestTilesAreGreenOnlyWhileTheStoreAnswers(t *testing.T) {
	tiles := slices.DeleteFunc(readPanels(t), func(p panel) bool { return p.Type != "stat" })
	require.NotEmpty(t, tiles)
	for _, tile := range tiles {
		//nolint:misspell // Grafana names the field
		const unknown = `[{"type": "special", "options": {"match": "null", "result": {"text": "unknown", "color": "orange"}}}]`
		assert.JSONEq(t, unknown, string(tile.FieldConfig.Defaults.Mappings), tile.Title)
		require.Len(t, tile.Targets, 1, tile.Title)
		assert.True(t, tile.Targets[0].Instant, "%s would show the last value of the past hours", tile.Title)

		parsed, err := parser.NewParser(parser.Options{}).ParseExpr(variables.Replace(tile.Targets[0].Expr))
		require.NoError(t, err, tile.Title)
		either, isBinary := parsed.(*parser.BinaryExpr)
		require.True(t, isBinary && either.Op == parser.LOR, tile.Title)
		if strings.HasPrefix(either.LHS.String(), `count(countersign_store_up{job=~"shop"} == 0 `) { // it counts the others
			assert.Equal(t, `0 * count(countersign_store_up{job=~"shop"})`, either.RHS.String(), tile.Title)
			continue
		}
		assert.Regexp(t, `\) > 0$`, either.LHS.String(), tile.Title)
		assert.Equal(t, `0 * (min(max by (job) (countersign_store_up{job=~"shop"})) == 1)`, either.RHS.String(), tile.Title)
	}
}

// The buckets end at one minute, so only the sum shows how long slower jobs take.
func TestDurationHasTheMean(t *testing.T) {
	panels := readPanels(t)
	duration := panels[slices.IndexFunc(panels, func(p panel) bool { return p.Title == "Duration" })]
	require.Len(t, duration.Targets, 2)
	assert.Regexp(t, `_seconds_sum\b.* / .*_seconds_count\b`, duration.Targets[1].Expr)
}
