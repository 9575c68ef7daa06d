package ops_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// steps returns the entries of a job's steps, sleeps and calls.
func steps(s ops.Story) (all []string) {
	for _, e := range s.Entries {
		if e.Subject == s.Items[0].Subject && (e.Stage == "step" || e.Stage == "call") {
			all = append(all, e.What+" "+e.Detail)
		}
	}
	return all
}

func TestStoryOfAJobWithSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		ctx := t.Context()
		charge := ack.NotDone(errors.New("away"))
		sentKey := ""
		w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
		occurrence.Handle(w, "checkout", func(ctx context.Context, _ int, job occurrence.Claimed) error {
			_, err := occurrence.StepTx(ctx, db, job, "reserve", func(ctx context.Context, tx *memory.Tx) (string, error) {
				return "secret", tx.Record(ctx, "pick", "7", 1)
			})
			if err != nil {
				return err
			}
			if err := occurrence.Sleep(ctx, db, job, "wait", time.Hour); err != nil {
				return err
			}
			_, err = ack.Call(ctx, db, job, "charge", func(_ context.Context, key string) (string, error) {
				sentKey = key
				return "", charge
			}, nil)
			return err
		})
		require.NoError(t, occurrence.RecordFollowUp(ctx, db, "checkout", "42", 1))
		job := countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.DefaultScope(), "checkout", "42"))
		workAndShow := func() ops.Story {
			time.Sleep(time.Minute)
			_, err := w.RunDue(ctx)
			require.NoError(t, err)
			return show(t, db, job)
		}

		s := workAndShow()
		assert.Equal(t, []string{"step reserve: done", "sleep wait: until 2000-01-01T01:01:00Z"}, steps(s))
		assert.NotContains(t, stages(s), "receipt receipt")
		assert.Equal(t, `"Run now" ends its sleep early, and that can't be taken back. It sleeps in its step "wait".`, s.Items[0].Note)
		assert.Equal(t, "pick 7", s.Items[2].Title)
		run := decide(ops.Run)
		run.Subject = job
		run.Seen = s.Items[0].Seen
		_, err := ops.Do(ctx, db, run)
		require.NoError(t, err)

		s = workAndShow()
		assert.Equal(t, "call charge: not_done", steps(s)[2])
		assert.Equal(t, "call charge", s.Items[1].Title)
		assert.Empty(t, s.Items[1].Actions)
		assert.Empty(t, listAll(t, db, ops.Filter{}))

		charge = errors.New("timeout")
		s = workAndShow()
		assert.Equal(t, "call charge: open", steps(s)[2])
		stuck := listAll(t, db, ops.Filter{})
		require.Len(t, stuck, 1)
		assert.Equal(t, job, stuck[0].Cause)
		assert.Equal(t, "call charge of checkout 42", stuck[0].Title)
		assert.Equal(t, "*errors.errorString (its text is stored only with ack.Safe)", stuck[0].Error)
		assert.Contains(t, s.Items[0].Note, "Resolve "+string(stuck[0].Subject))
		_, entries := outline(s)
		assert.Contains(t, entries, "attempted")
		assert.True(t, hasDetail(s, sentKey), "the operator looks for the key in the other system")
		found := ops.Decision{Action: ops.Found, Subject: stuck[0].Subject, Seen: stuck[0].Seen, Evidence: `"secret"`, Operator: "ann", Reason: "r"}
		_, err = ops.Do(ctx, db, found)
		require.NoError(t, err)

		s = workAndShow()
		assert.Equal(t, "completed", s.Items[0].State)
		assert.Equal(t, "call charge: done", steps(s)[2])
		assert.Contains(t, stages(s), "act found")
		assert.Empty(t, listAll(t, db, ops.Filter{}))
		assert.False(t, hasSecret(t, s))
	})
}

func hasDetail(s ops.Story, text string) bool {
	for _, e := range s.Entries {
		if strings.Contains(e.Detail, text) {
			return true
		}
	}
	return false
}
