package incident

import (
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/require"
)

// NamedLimits are the limits of [FillLimits], by job kind.
var NamedLimits = map[string][]occurrence.LimitDefinition{
	"mail":    {{Name: "provider", LimitOptions: occurrence.LimitOptions{RateLimit: occurrence.RateLimit{Count: 1, Period: time.Hour}}}},
	"webhook": {{Name: "endpoint", LimitOptions: occurrence.LimitOptions{Concurrency: 2, PerKey: true}}},
}

// FillLimits writes jobs with named limits into the default queue. Until the leases end, these facts hold:
//
//   - One mail runs, and two wait for the rate of the limit "provider".
//   - Two webhooks of the key "slow" run, and three wait for a place in the limit "endpoint".
//   - A webhook of the key "busy" was throttled and is postponed, and one waits for the end of that pause.
//   - A webhook of the key "fine" is due.
func FillLimits(t testing.TB, db store.Backend) {
	t.Helper()
	record := func(kind, key string, n int) {
		for range n {
			_, err := occurrence.Define[int](kind, occurrence.JobOptions{}).Record(t.Context(), db, 1, &occurrence.RecordOptions{LimitKey: key})
			require.NoError(t, err)
		}
	}
	record("webhook", "busy", 1)
	throttled := ClaimLimited(t, db)
	require.Len(t, throttled, 1)
	_, err := db.ReleaseOccurrence(t.Context(), occurrence.ReleaseOccurrence{Lease: throttled[0].Lease, Throttles: "endpoint", Delay: time.Hour})
	require.NoError(t, err)
	record("webhook", "busy", 1)
	record("webhook", "slow", 5)
	record("mail", "", 3)
	require.Len(t, ClaimLimited(t, db), 3)
	record("webhook", "fine", 1)
}

// ClaimLimited claims all jobs of [FillLimits] that can begin, with the longest lease.
func ClaimLimited(t testing.TB, db store.Backend) []occurrence.Claimed {
	t.Helper()
	claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{
		Scope: countersign.DefaultScope(), Worker: "w", Triggers: []string{"mail", "webhook"}, Max: 100, Lease: occurrence.MaxLease, Limits: NamedLimits,
		Definitions: map[string]occurrence.Definition{"mail": {LiveLeases: 10_000}, "webhook": {LiveLeases: 10_000}},
	})
	require.NoError(t, err)
	return claimed
}
