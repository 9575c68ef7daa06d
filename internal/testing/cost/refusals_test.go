package cost_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/cost"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDefaultListLooksUpOnlyTheOldRefusalsThatMayBeReplayed(t *testing.T) {
	const refusals, replayableEvery = 1_200, 400
	db := openMetered(t, "memory")
	s := db.newProcess()
	keyOf := func(i int) string { return fmt.Sprintf("orders:%04d", i) }
	concurrently(t, 0, refusals, func(i int) error {
		refusal := ack.AdmitDelivery{Key: keyOf(i), Delivery: "d", Malformed: "no amount"}
		if i%replayableEvery == 0 {
			refusal.Refusal = ack.Exhausted
		}
		if _, err := s.AdmitDelivery(t.Context(), refusal); err != nil || i%4 != 0 {
			return err
		}
		origin := deadletter.Origin{Key: keyOf(i), MessageID: fmt.Sprintf("%04d", i), Handler: "orders", Delivery: "d"}
		return errorOf(port.Of(s).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin}))
	})
	db.clock.Advance(72 * time.Hour)

	var listed []countersign.Subject
	list := func() {
		page, err := ops.List(t.Context(), s, ops.Filter{Kind: countersign.DeliverySubject})
		require.NoError(t, err)
		assert.Empty(t, page.Next)
		for _, item := range page.Items {
			listed = append(listed, item.Subject)
		}
	}
	allocated := cost.Check(t, cost.MiB, list)
	subjectOf := func(i int) countersign.Subject { return countersign.NewSubject(countersign.DeliverySubject, keyOf(i)) }
	assert.Equal(t, []countersign.Subject{subjectOf(0), subjectOf(400), subjectOf(800)}, listed)
	t.Logf("%d bytes for each refusal", allocated/refusals)
	if cost.IsMeasurable() {
		assert.Less(t, allocated/refusals, uint64(2_500), "bytes for each refusal")
	}
}
