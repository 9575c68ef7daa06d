package cost_test

import (
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/cost"
	"github.com/stretchr/testify/assert"
)

// The small store fills a page of each scan. SQLite keeps its own pages outside of the heap.
func TestHeapDoesNotGrowWithTheStore(t *testing.T) {
	for _, s := range shapes {
		t.Run(s.name, func(t *testing.T) {
			names := strings.Fields(s.runner + " export verify")
			for name, use := range measureGrowth(t, openMetered(t, "sqlite"), s, 500, 250, names) {
				t.Logf("%s: %d KiB, then %d KiB", name, use[0]>>10, use[1]>>10)
				limit := use[0] * 3 / 2
				if name == s.runner {
					limit += cost.MiB // it is chance how many of its calls are under way in a sample
				}
				assert.LessOrEqual(t, use[1], limit, name)
			}
		})
	}
}
