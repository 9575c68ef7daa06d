package backfill

import (
	"testing"
	"time"

	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/stretchr/testify/assert"
)

var migratedAt = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

// delayedJob returns a job that was recorded a day ago, was claimed twice, and is due in a minute.
func delayedJob() schema.OccurrenceRow {
	row := schema.OccurrenceRow{Phase: schema.Delayed}
	row.RecordedAt = migratedAt.AddDate(0, 0, -1)
	row.DueAt = migratedAt.Add(time.Minute)
	row.Epoch = 2
	return row
}

// factsOf returns the acts of a job after the backfill. It checks that a second one changes nothing.
func factsOf(t *testing.T, row schema.OccurrenceRow) schema.OccurrenceActs {
	t.Helper()
	after, isChanged := withWaitFacts(row, migratedAt)
	assert.Equal(t, isChanged, string(after.Acts) != string(row.Acts))
	_, isChangedAgain := withWaitFacts(after, migratedAt.Add(time.Hour))
	assert.False(t, isChangedAgain)
	return after.DecodeActs()
}

func TestWordsTellWhyAnOldFlowWaits(t *testing.T) {
	for words, want := range map[string]jobwait.Wait{
		"the end of the sleep in step a":                  jobwait.Sleeping,
		"signal a in step b":                              jobwait.Signal,
		"the children in step a":                          jobwait.Children,
		"the child that is the undo of step a":            jobwait.Children,
		"the end of its children, which it has cancelled": jobwait.Children,
		"a call that is in doubt":                         jobwait.InDoubt,
		"":                                                jobwait.Scheduled, // a job that is no flow
		"the next attempt of step a":                      jobwait.Scheduled,
	} {
		row := delayedJob()
		row.Acts = []byte(`{"Uncounted":1,"WaitsFor":"` + words + `"}`)
		assert.Equal(t, schema.OccurrenceActs{Uncounted: 1, WaitsFor: words, Wait: want}, factsOf(t, row))
	}
}

func TestOldFailingJobGetsItsFirstFailure(t *testing.T) {
	row := delayedJob()
	row.Failed = true
	row.LastError = "a call that is in doubt"
	row.Attempt = 1
	assert.Equal(t, schema.OccurrenceActs{FailingSince: migratedAt}, factsOf(t, row), "it may have slept until a moment ago")
	row.Attempt = 2
	assert.Equal(t, schema.OccurrenceActs{FailingSince: row.RecordedAt}, factsOf(t, row))

	row.Phase = schema.Leased
	row.Failed = false
	assert.Equal(t, schema.OccurrenceActs{FailingSince: row.RecordedAt}, factsOf(t, row), "it is in its next attempt")
	row.LastError = ""
	assert.Zero(t, factsOf(t, row), "it has only lost a worker")
}

func TestJobsThatLackNoFactStayAsTheyAre(t *testing.T) {
	failedWith := func(acts string) func(*schema.OccurrenceRow) {
		return func(row *schema.OccurrenceRow) {
			row.Failed = true
			row.Acts = []byte(acts)
		}
	}
	for name, change := range map[string]func(*schema.OccurrenceRow){
		"never run":           func(row *schema.OccurrenceRow) { row.Epoch = 0 },
		"ready":               func(row *schema.OccurrenceRow) { row.Phase = schema.Ready },
		"with a reason":       func(row *schema.OccurrenceRow) { row.Acts = []byte(`{"Wait":"scheduled","WaitsFor":"signal a"}`) },
		"damaged":             func(row *schema.OccurrenceRow) { row.Acts = []byte(`{"Wait`) },
		"held":                failedWith(`{"HeldSince":"2026-01-01T00:00:00Z"}`),
		"failing":             failedWith(`{"FailingSince":"2026-01-01T00:00:00Z"}`),
		"after a late answer": failedWith(`{"Failures":[{"error":"no","at":"2026-01-01T00:00:00Z"}]}`),
		"quarantined": func(row *schema.OccurrenceRow) {
			row.Failed = true
			row.Phase = schema.Quarantined
		},
	} {
		row := delayedJob()
		change(&row)
		_, isChanged := withWaitFacts(row, migratedAt)
		assert.False(t, isChanged, name)
	}
}
