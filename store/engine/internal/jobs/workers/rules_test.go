package workers

import (
	"testing"
	"time"

	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/stretchr/testify/assert"
)

var noon = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func TestExpiryEndsOnlyWhatTheWorkerHolds(t *testing.T) {
	running := queuerules.Item{Occurrence: occurrence.Occurrence{State: occurrence.InProgress, Worker: "a", LeaseUntil: noon.Add(time.Minute)}}
	cancelled := queuerules.Item{Occurrence: occurrence.Occurrence{State: occurrence.Cancelled, Worker: "a"}, HeldUntil: noon.Add(time.Minute)}
	for _, item := range []queuerules.Item{running, cancelled} {
		same, changed := expireLease(item, "b", noon)
		assert.False(t, changed)
		assert.Equal(t, item, same)

		expired, changed := expireLease(item, "a", noon)
		assert.True(t, changed)
		assert.Equal(t, item.State, expired.State)
		assert.False(t, expired.LeaseUntil.After(noon))
		assert.Zero(t, expired.HeldUntil)

		_, changed = expireLease(expired, "a", noon)
		assert.False(t, changed)
	}
}
