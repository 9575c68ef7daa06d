package once_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

func TestAnswersOfJobsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		runs := 0
		handle := func(job occurrence.Claimed) error {
			_, err := once.Do(t.Context(), db, job.OnceMessage("bill"), func(context.Context, *memory.Tx) (int, error) {
				runs++
				return runs, nil
			})
			return err
		}
		prompt := occurrence.Claimed{RecordedAt: time.Now()}
		prompt.ID = "prompt"
		delayed := occurrence.Claimed{RecordedAt: time.Now(), NotBefore: time.Now().Add(2 * time.Hour)}
		delayed.ID = "delayed"
		require.NoError(t, handle(prompt))

		time.Sleep(2 * time.Hour)
		pruned, err := retention.PruneAll(t.Context(), db, retention.Policy{Answers: time.Hour}, nil)
		require.NoError(t, err)
		require.Equal(t, 1, pruned.Answers)
		require.ErrorAs(t, handle(prompt), new(*countersign.RetentionGapError))
		require.NoError(t, handle(delayed))
		require.Equal(t, 2, runs)
	})
}
