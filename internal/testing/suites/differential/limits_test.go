package differential

import (
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSimultaneousChangesOfLimitsWriteOnce(t *testing.T) {
	onEachDatabase(t, func(t *testing.T, opened storetest.Backend) {
		db := backendOf(t, opened)
		_, err := occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(t.Context(), db, 1, nil)
		require.NoError(t, err)
		seen, err := ops.ReadLimits(t.Context(), db, ops.Filter{})
		require.NoError(t, err)
		var operators sync.WaitGroup
		for n := range 4 {
			operators.Go(func() {
				change := ops.LimitsChange{Subject: seen[0].Subject, Seen: seen[0].Seen, Concurrency: 10 + n, Operator: "ann", Reason: "slow"}
				_, err := ops.ChangeLimits(t.Context(), db, change)
				assert.True(t, err == nil || errors.Is(err, countersign.ErrConflict), err)
			})
		}
		operators.Wait()
		log, err := db.ListActs(t.Context(), audit.ListActs{})
		require.NoError(t, err)
		require.Len(t, log.Acts, 1)
		now, err := ops.ReadLimits(t.Context(), db, ops.Filter{})
		require.NoError(t, err)
		assert.Equal(t, fmt.Sprintf("slow (concurrency from 1 to %d)", now[0].Concurrency), log.Acts[0].Reason)
	})
}
