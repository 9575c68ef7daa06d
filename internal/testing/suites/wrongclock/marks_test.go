package wrongclock

import (
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// gaps gives a message to a handler, an owner and the ledger, and returns how many of them refuse it as a retention gap.
func (w *world) gaps(id string, published time.Time) (n int) {
	img, _ := w.db.LoadOwner(w.Context(), durable.LoadOwner{Owner: "order"}) // it may not exist yet
	_, ofOwner := w.db.CommitOwner(w.Context(), durable.Commit{
		Owner: "order", Create: true, ExpectedPosition: img.Position, Fence: img.Fence, Inbox: durable.Inbox{ID: id, PublishedAt: published},
		State: durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1}),
	})
	for _, err := range []error{ofOwner, w.deliver(once.Message{Handler: "order", ID: id, PublishedAt: published})} {
		if err != nil {
			require.ErrorAs(w, err, new(*countersign.RetentionGapError))
			n++
		}
	}
	kept := terms
	kept.KeepFor = 30 * day
	admitted, err := w.db.AdmitDelivery(w.Context(), ack.AdmitDelivery{Delivery: "d", Key: "pay:" + id, Fingerprints: []ack.Fingerprint{{Version: 1}}, PublishedAt: published, Terms: kept, Owner: "w"})
	require.NoError(w, err)
	if admitted.Refused == ack.RetentionGap {
		return n + 1
	}
	steps := []ack.Step{{Event: ack.GiveUp, Value: "no"}}
	_, err = w.db.RecordEvidence(w.Context(), ack.RecordEvidence{Key: "pay:" + id, Owner: "w", FencingVersion: admitted.Record.FencingVersion, Steps: steps})
	require.NoError(w, err)
	return n
}

func TestMarksInTheFutureAreLowered(t *testing.T) {
	w := newWorld(t)
	before := w.Now()
	require.Zero(w, w.gaps("before", before))
	w.Advance(year)
	require.Zero(w, w.gaps("meanwhile", w.Now()))
	w.Advance(year)
	_, err := retention.PruneAll(w.Context(), w.db, retention.Policy{Answers: 30 * day, Inbox: 30 * day}, nil)
	require.NoError(w, err)
	w.Advance(-2*year + time.Hour)
	require.Equal(w, 3, w.gaps("refused", w.Now()))
	assert.ErrorContains(w, w.deliver(once.Message{Handler: "order", ID: "refused", PublishedAt: w.Now()}), "countersign repair-retention")
	assert.Equal(w, slices.Repeat([]string{"pruned_in_future"}, 3), w.verify())

	operator := w.Open() // the service keeps running, with its caches
	_, err = ops.RepairRetention(w.Context(), operator, ops.RetentionRepair{Operator: "ann"})
	require.ErrorIs(w, err, countersign.ErrMalformed)
	planned, err := ops.RepairRetention(w.Context(), operator, ops.RetentionRepair{DryRun: true})
	require.NoError(w, err)
	require.Len(w, planned, 3)
	require.Equal(w, 3, w.gaps("refused", w.Now().Add(time.Second)))

	for _, want := range [][]ops.LoweredMark{planned, nil} {
		lowered, err := ops.RepairRetention(w.Context(), operator, ops.RetentionRepair{Operator: "ann", Reason: "the clock was ahead"})
		require.NoError(w, err)
		assert.Equal(w, want, lowered)
	}
	assert.Equal(w, 3, w.gaps("before", before))
	assert.Equal(w, 3, w.gaps("refused", w.Now()), "no mark is below the time of the repair")
	w.Advance(time.Second)
	assert.Zero(w, w.gaps("new", w.Now()))
	assert.Empty(w, w.verify())
	page, err := ops.ListActs(w.Context(), w.db, ops.ActFilter{})
	require.NoError(w, err)
	acts := page.Acts
	require.Len(w, acts, 1)
	assert.Contains(w, acts[0].String(), "ann lowered the watermarks")
}

func TestAnswersFromAClockThatWasBehindBecomeGaps(t *testing.T) {
	w := newWorld(t)
	right := w.Now()
	w.Advance(-year)
	wrong := w.Now()
	require.Zero(w, w.gaps("by the same clock", wrong))
	require.Zero(w, w.gaps("by a right clock", right))
	w.Advance(year + time.Hour)
	pruned, err := retention.PruneAll(w.Context(), w.db, retention.Policy{Answers: 30 * day, Inbox: 30 * day}, nil)
	require.NoError(w, err)
	assert.Equal(w, 1, pruned.Answers, "a message with a right time keeps its answer")
	assert.Equal(w, 3, w.gaps("by the same clock", wrong))
	assert.NoError(w, w.deliver(once.Message{Handler: "order", ID: "by a right clock", PublishedAt: right}))
	assert.Zero(w, w.gaps("new", w.Now()))
}

func TestRepairLowersNothingWhileTheClockIsBehind(t *testing.T) {
	w := newWorld(t)
	require.Zero(w, w.gaps("old", w.Now()))
	w.Advance(40 * day)
	_, err := retention.PruneAll(w.Context(), w.db, retention.Policy{Answers: 30 * day, Inbox: 30 * day}, nil)
	require.NoError(w, err)
	right := w.Now()
	w.Advance(-year)
	lowered, err := ops.RepairRetention(w.Context(), w.db, ops.RetentionRepair{Operator: "ann", Reason: "a guess", NotBefore: right})
	require.NoError(w, err)
	assert.Empty(w, lowered)
}
