package incident

import (
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/require"
)

// A RetryingQueue is a queue in which an operator can end the delay of a job.
type RetryingQueue interface {
	occurrence.Recorder
	occurrence.Queue
	occurrence.Waker
}

// BlockOrderKey leaves a job of the kind "blocked" that has an order key, and has failed ten times.
func BlockOrderKey(t testing.TB, db RetryingQueue) {
	t.Helper()
	kind := occurrence.Define[int]("blocked", occurrence.JobOptions{})
	job, err := kind.Record(t.Context(), db, 1, &occurrence.RecordOptions{OrderKey: "account"})
	require.NoError(t, err)
	for range occurrence.DefaultAttemptLimit {
		_, err := db.WakeOccurrence(t.Context(), occurrence.WakeOccurrence{ID: job.ID, Operator: "ann"})
		require.NoError(t, err)
		claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "w", Triggers: []string{"blocked"}})
		require.NoError(t, err)
		require.Len(t, claimed, 1)
		_, err = db.FailOccurrence(t.Context(), occurrence.FailOccurrence{Lease: claimed[0].Lease, Error: "status 503"})
		require.NoError(t, err)
	}
}
