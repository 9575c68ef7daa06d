package main

import (
	"encoding/json"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func (s *shell) planErasure(flags string) (plan ops.ErasurePlan) {
	s.Helper()
	require.NoError(s, json.Unmarshal(s.stdout("erase -dry-run -json "+flags), &plan))
	return plan
}

func TestEraseByIDSaysWhatRemainsUntilNoTableHasTheData(t *testing.T) {
	for _, flags := range []string{"-id " + customer, "-scan=false -id " + customer} {
		t.Run(flags, func(t *testing.T) {
			s := newShell(t)
			s.plantJobs()
			s.plantSchedule()
			s.plantMessages()
			s.plantOwners()
			s.plantPartitions()
			out := s.run(exitFound, "erase -reason asked "+flags)
			for _, text := range []string{"NOT complete", "Nobody knows whether this call has happened", "Retry it or skip it first", "Kept by design"} {
				assert.Contains(s, out, text)
			}
			for _, r := range s.planErasure(flags).Records {
				require.NotEmpty(s, r.Obstacle, r.Subject)
			}
			s.removeObstacles(flags)
			s.run(0, "erase -reason asked -id "+cart)

			var outcome ops.ErasureOutcome
			require.NoError(s, json.Unmarshal(s.stdout("erase -json -reason asked "+flags), &outcome))
			assert.True(s, outcome.IsComplete)
			assert.Empty(s, s.markedTables())
			assert.Empty(s, s.planErasure("-id "+customer).Records)
			s.run(0, "verify")
		})
	}
}

// removeObstacles skips the parked message, and resolves the call.
func (s *shell) removeObstacles(flags string) {
	s.run(0, "skip -reason erasure effect/"+customer+"/parked")
	for _, r := range s.planErasure(flags).Records {
		if r.State == "effect_indeterminate" {
			s.run(0, "resolve -absent -reason asked -seen "+r.Seen+" "+string(r.Subject))
		}
	}
}

func TestEraseByIDWaitsForTheDecisionsAboutListedRecords(t *testing.T) {
	s := newShell(t)
	job := s.recordMarked(s.Context(), occurrence.Record{Trigger: "a", IdempotencyID: customer})
	s.publish(relay.Message{Kind: "mail", Key: "shop", ID: "own", Payload: append([]byte(customer+" "), markedJSON...)},
		relay.Message{Kind: "mail", Key: "shop", ID: "other", Payload: []byte("a printer named " + customer)})
	s.complete(job)
	erase := "erase -reason asked -id " + customer
	assert.Contains(s, s.run(exitFound, erase), "1 record erased; NOT complete: 0 remaining, and 2 listed")
	subjectOf := func(id string) string {
		return " " + string(countersign.NewSubject(countersign.EffectSubject, relay.OwnerOfKey("shop"), id))
	}
	s.run(exitError, erase+" -listed maybe"+subjectOf("own"))
	s.run(exitError, erase+" -listed keep")
	s.run(exitFound, erase+" -listed keep"+subjectOf("unknown"))
	assert.Contains(s, s.run(0, erase+" -dry-run -listed erase"+subjectOf("own")), "would be erased")
	assert.Equal(s, []string{"outbox"}, s.markedTables())
	s.run(0, erase+" -listed erase"+subjectOf("own"))
	s.run(exitFound, erase)
	s.run(0, erase+" -listed keep"+subjectOf("other"))
	s.run(0, erase)
	assert.Empty(s, s.markedTables())
}

func TestEraseByIDNeedsTheMarkOfAPreviewWithAWarning(t *testing.T) {
	s := newShell(t)
	s.recordMarked(s.Context(), occurrence.Record{Trigger: "a", IdempotencyID: "order-7"})
	assert.Contains(t, s.run(exitFound, "erase -reason asked -id 7"), "the preview has a warning")
	seen := s.planErasure("-id 7").Seen
	s.recordMarked(s.Context(), occurrence.Record{Trigger: "a", IdempotencyID: "invoice-7"})
	assert.Contains(t, s.run(exitFound, "erase -reason asked -id 7 -seen "+seen), "not those that you have seen")
	seen = s.planErasure("-id 7").Seen
	assert.Contains(t, s.run(exitFound, "erase -reason asked -id 7 -limit 1 -seen "+seen), "too many records")
	assert.Contains(t, s.run(0, "erase -reason asked -id 7 -whole"), "0 records erased")
	assert.Contains(t, s.run(0, "erase -dry-run -id 7"), "would erase 2 of 2 records")
	assert.Contains(t, s.run(0, "erase -reason asked -id 7 -seen "+seen), "2 records erased; complete")
	assert.Empty(t, s.markedTables())
}

func TestEraseTakesEitherSubjectsOrAnID(t *testing.T) {
	s := newShell(t)
	job := string(subjectOfJob(s.recordMarked(s.Context(), occurrence.Record{Trigger: "a", IdempotencyID: customer})))
	for _, line := range []string{"-reason r", "-reason r -id " + customer + " " + job, "-reason r -tenant us " + job, "-id " + customer, "-reason r -limit -1 -id " + customer} {
		s.run(exitError, "erase "+line)
	}
	assert.NotEmpty(t, s.markedTables())
}

func TestEraseRefusesRepeatedAndEmptyFlags(t *testing.T) {
	s := newShell(t)
	s.recordMarked(s.Context(), occurrence.Record{Trigger: "a", IdempotencyID: "order-7"})
	for flags, want := range map[string]string{
		"-id order-8 -id order-7": "takes one value", "-id order-7 -tenant=": "it is empty", "-id order-7 -seen=": "it is empty", "order-7": "write -id before it",
	} {
		assert.Contains(t, s.run(exitError, "erase -reason asked "+flags), want)
	}
	assert.Len(t, s.planErasure("-id order-7").Records, 1)
}
