package digest_test

import (
	"testing"

	"github.com/countersign/countersign/ops/internal/digest"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
	"github.com/stretchr/testify/assert"
)

func TestEventsWithoutTheirMessageStillShareARow(t *testing.T) {
	event := func(commit uint64, payload string) model.Entry {
		return model.Entry{Subject: "owner/o", Stage: "event", What: "event", Commit: commit, Payload: []byte(payload)}
	}
	var names []string
	for _, row := range digest.Rows([]model.Entry{event(2, `{"type":"paid"}`), event(2, `{"type":7}`), event(3, "\x00")}) {
		names = append(names, row.EventNames())
	}
	assert.Equal(t, []string{"paid, event", ""}, names)
}

func TestOnlyARepeatedErrorOfTheSameProblemIsLeftOut(t *testing.T) {
	p := digest.NewProblems(model.Story{})
	assert.NotEmpty(t, p.CardError("job/a", "charge: gateway timeout"))
	assert.NotEmpty(t, p.CardError("job/b", "charge: gateway timeout"))
	var shown []string
	for _, text := range []string{"timeout", "timeout", "refused", "timeout", "gateway timeout"} {
		shown = append(shown, p.RowError(model.Entry{Subject: "job/a", Error: text}))
	}
	assert.Equal(t, []string{"timeout", "", "refused", "timeout", ""}, shown)
}

func TestDoubtThatTheVerdictLacksIsToldOnce(t *testing.T) {
	p := digest.NewProblems(model.Story{
		Verdict: model.Verdict{State: "in_doubt", Subject: "job/a"},
		Items:   []model.Item{{Subject: "delivery/charge", Cause: "job/b"}},
	})
	assert.Equal(t, "Wait.", p.Note("job/a", wording.JobInDoubt+" Wait."))
	assert.Contains(t, p.Note("job/b", wording.JobInDoubt+" Wait."), wording.JobInDoubt)
	assert.Equal(t, "Ask.", p.Note("delivery/charge", wording.CallInDoubt+" Ask."))
}
