package ops_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestJobFollowsTheStepThatHasEnqueuedIt(t *testing.T) {
	for _, pause := range []time.Duration{0, time.Millisecond} {
		mail := func(ctx context.Context, s *flowShop, db occurrence.Recorder, id string) (int, error) {
			s.Advance(pause)
			defer s.Advance(pause)
			return 0, occurrence.RecordFollowUp(ctx, db, "mail", id, 1)
		}
		s := newFlowShop(t, func(s *flowShop, f *flow.Run, _ string) (string, error) {
			_, _ = flow.Step(f, "a", func(ctx context.Context, _ string) (int, error) { return mail(ctx, s, s.db, "a") })
			for _, name := range []string{"b", "c"} {
				_, _ = flow.Tx(f, s.db, name, func(ctx context.Context, tx *memory.Tx) (int, error) { return mail(ctx, s, tx, name) })
			}
			return "", nil
		})
		s.start("42")

		for _, step := range []string{"a", "b", "c"} {
			id := occurrence.ID(countersign.DefaultScope(), "mail", step)
			own := show(t, s.db, countersign.NewSubject(countersign.JobSubject, id))
			for _, story := range []ops.Story{own, show(t, s.db, own.Items[0].Cause)} {
				places := factsOf(t, story)
				require.Contains(t, places, step)
				assert.Less(t, places[step], places["mail "+step+" recorded"], "step %s, pause %v", step, pause)
			}
		}
	}
}
