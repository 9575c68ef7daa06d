package differential

import (
	"testing"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestReasonsAgreeOnLostLeases(t *testing.T) {
	t.Parallel()
	inEachViewedStore(t, time.Hour, func(t *testing.T, c console, clock *movedClock) {
		_, err := occurrence.Define[int]("resize", occurrence.JobOptions{}).Record(t.Context(), c.db, 1, nil)
		require.NoError(t, err)
		claim := func(lease time.Duration) occurrence.Claimed {
			clock.advance(5 * time.Minute)
			claimed, err := c.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: shop, Worker: "w", Lease: lease})
			require.NoError(t, err)
			require.Len(t, claimed, 1)
			return claimed[0]
		}
		countFailing := func() [][]string {
			_, rows := c.query(t, "SELECT count(failing_since) FROM "+c.tables+"unfinished_work")
			return rows
		}
		_, err = c.db.FailOccurrence(t.Context(), occurrence.FailOccurrence{Scope: shop, Lease: claim(time.Minute).Lease, Error: "down"})
		require.NoError(t, err)
		_, err = c.db.ReleaseOccurrence(t.Context(), occurrence.ReleaseOccurrence{Scope: shop, Lease: claim(time.Minute).Lease, Delay: time.Minute})
		require.NoError(t, err)

		claim(time.Minute)
		claim(time.Minute)
		assert.Equal(t, [][]string{{"0"}}, countFailing(), "it has recovered from its error, and lost one lease")
		clock.advance(40 * time.Minute)
		claim(occurrence.MaxLease)
		assert.Equal(t, [][]string{{"1"}}, countFailing())
		compareJobsInView(t, c)
	})
}
