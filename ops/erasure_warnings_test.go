package ops_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPlanWarnsIfANumberEndsUnfinishedWork(t *testing.T) {
	d := newPrivacyDesk(t)
	warningsOf := func(id string) []string { return d.plan(ops.ErasureQuery{ID: id, Scan: true, WholeID: true}).Warnings }
	for _, id := range []string{"42", "a42"} {
		d.record(plainJob, strangersData, occurrence.RecordOptions{ID: id})
	}
	assert.Equal(t, []string{"The id is a number, which an order or anything else can have too, and the erasure ends 1 unfinished record for good."}, warningsOf("42"))
	assert.Empty(t, warningsOf("a42"))
	d.work()
	assert.Empty(t, warningsOf("42"), "the job has finished")

	_, err := doubtFlow.Start(t.Context(), d.db, strangersData, &occurrence.RecordOptions{ID: "43"})
	require.NoError(t, err)
	d.work()
	assert.Empty(t, warningsOf("43"), "the flow has an obstacle")
}

func TestErasureLogsThatItLeavesDataBehind(t *testing.T) {
	var log strings.Builder
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	d := newPrivacyDesk(t)
	d.record(plainJob, personalData, occurrence.RecordOptions{ID: person})
	d.requireErased(fullScan)
	assert.Empty(t, log.String())

	d.keepLetter("msg-1", mailTo(person, strangersData))
	for range 3 {
		d.record(plainJob, personalData, occurrence.RecordOptions{OrderKey: person})
	}
	outcome, err := ops.EraseAll(t.Context(), d.db, byAnn, d.plan(fullScan), func(int) bool { return false })
	require.NoError(t, err)
	require.True(t, outcome.IsStopped)
	assert.Empty(t, log.String())

	d.erase(d.plan(fullScan))
	assert.Regexp(t, `level=WARN .* complete=false erased=2 remaining=0 left_alone=1\n$`, log.String())
	d.decideAll(ops.Keep, fullScan, 1)
	d.erase(d.plan(fullScan))
	assert.Contains(t, log.String(), "complete=true erased=0 remaining=0 left_alone=1")
	assert.NotContains(t, log.String(), person)
	assert.NotContains(t, log.String(), "msg-1")
}
