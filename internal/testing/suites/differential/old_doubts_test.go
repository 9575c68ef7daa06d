package differential

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCallInDoubtOfAnOlderReleaseIsNoSleep(t *testing.T) {
	t.Parallel()
	inEachViewedStore(t, 0, func(t *testing.T, c console, _ *movedClock) {
		job := occurrence.Define[string]("pay", occurrence.JobOptions{})
		worker := occurrence.NewWorker(c.db, shop, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
		job.Handle(worker, func(ctx context.Context, id string, claimed occurrence.Claimed) error {
			if id == "sleeps" {
				return occurrence.Sleep(ctx, c.db, claimed, "nap", time.Minute)
			}
			_, err := ack.Call(ctx, c.db, claimed, "charge", func(context.Context, string) (int, error) { return 0, errors.New("timeout") }, nil)
			return err
		})
		for _, id := range []string{"sleeps", "doubts"} {
			_, err := job.Record(t.Context(), c.db, id, &occurrence.RecordOptions{ID: id})
			require.NoError(t, err)
		}
		_, err := worker.RunDue(t.Context())
		require.NoError(t, err)
		c.query(t, "UPDATE "+c.tables+"occurrences SET acts = NULL RETURNING number")

		waits := func() map[string]string {
			page, err := ops.List(t.Context(), c.db, ops.Filter{State: occurrence.Waiting})
			require.NoError(t, err)
			byTitle := map[string]string{}
			for _, i := range page.Items {
				byTitle[i.Title] = i.Wait
			}
			return byTitle
		}
		assert.Equal(t, map[string]string{"pay sleeps": "scheduled", "pay doubts": "scheduled"}, waits(), "nothing is guessed")
		repeatBackfill(t, c.db)
		assert.Equal(t, map[string]string{"pay sleeps": "sleeping", "pay doubts": "in_doubt"}, waits())
		compareJobsInView(t, c)
	})
}
