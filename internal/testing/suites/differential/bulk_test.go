package differential

import (
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The largest bulk requests exceed what one statement or command of a database can carry.
func TestLargestBulkRequestsFitIntoEachDatabase(t *testing.T) {
	tier.Slow(t)
	for name, count := range map[string]int{"most jobs": 10_000, "largest jobs": 32} {
		t.Run(name, func(t *testing.T) {
			onEachDatabase(t, func(t *testing.T, backend storetest.Backend) {
				db := engineOf(backend)
				payloads := slices.Repeat([]string{strings.Repeat("x", 32<<20/count-len(`""`))}, count)
				job := occurrence.Define[string]("index", occurrence.JobOptions{})
				recorded, err := job.RecordAll(t.Context(), db, payloads, nil)
				require.NoError(t, err)
				assert.Equal(t, count, len(recorded))
				kinds, err := db.ReadQueue(t.Context(), countersign.DefaultScope())
				require.NoError(t, err)
				assert.EqualValues(t, count, kinds[0].Counts[occurrence.Waiting])
			})
		})
	}
}
