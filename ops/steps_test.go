package ops_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/testing/harness/storedsteps"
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

func TestStoredStepsOfAJobAreShownAndItsCallCanBeSettled(t *testing.T) {
	for action, want := range map[ops.Action]string{ops.Found: "done", ops.Absent: "not_done", ops.GiveUp: "given_up"} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			ctx := t.Context()
			require.NoError(t, occurrence.RecordFollowUp(ctx, db, "checkout", "42", 1))
			all, err := db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w"})
			require.NoError(t, err)
			claimed := all[0]
			require.NoError(t, storedsteps.Write(ctx, db, claimed, jobstep.Result, "reserve", "secret"))
			time.Sleep(time.Second)
			require.NoError(t, storedsteps.Write(ctx, db, claimed, jobstep.Sleep, "wait", time.Hour))
			time.Sleep(time.Second)
			require.NoError(t, storedsteps.WriteLostCall(ctx, db, claimed, "charge", "timeout"))
			job := countersign.NewSubject(countersign.JobSubject, claimed.ID)

			s := show(t, db, job)
			assert.Equal(t, []string{"step reserve: done", "sleep wait: until 2000-01-01T01:00:01Z", "call charge: open"}, steps(s))
			assert.NotContains(t, stages(s), "receipt receipt")
			assert.True(t, hasDetail(s, jobstep.ProviderKey(claimed.GlobalID, "charge")), "the operator needs the key")
			stuck := listAll(t, db, ops.Filter{})
			require.Len(t, stuck, 1)
			assert.Equal(t, job, stuck[0].Cause)
			assert.Equal(t, "call charge of checkout 42", stuck[0].Title)
			assert.Equal(t, "timeout", stuck[0].Error)

			d := decide(action)
			d.Subject = stuck[0].Subject
			d.Seen = stuck[0].Seen
			if action == ops.Found {
				d.Evidence = `{"id":7}`
				_, err = ops.Do(ctx, db, d)
				require.ErrorIs(t, err, countersign.ErrMalformed, "the result is a string")
				d.Evidence = "ch_1"
			}
			_, err = ops.Do(ctx, db, d)
			require.NoError(t, err)
			s = show(t, db, job)
			assert.Equal(t, "call charge: "+want, steps(s)[2])
			assert.Contains(t, stages(s), "act "+string(action))
			assert.False(t, hasSecret(t, s))
		})
	}
}

func hasDetail(s ops.Story, text string) bool {
	for _, e := range s.Entries {
		if strings.Contains(e.Detail, text) {
			return true
		}
	}
	return false
}
