package ops_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A scriptedJob is a job kind whose handler a test replaces between the attempts.
type scriptedJob struct {
	*occurrence.Job[string]
	handle func(context.Context, occurrence.Claimed) error
}

func (s *flowShop) defineScripted() *scriptedJob {
	job := &scriptedJob{Job: occurrence.Define[string]("job", occurrence.JobOptions{Attempts: 25})}
	job.Handle(s.worker, func(ctx context.Context, _ string, c occurrence.Claimed) error { return job.handle(ctx, c) })
	return job
}

// attempt lets every back-off pass, and runs what is due.
func (s *flowShop) attempt(job *scriptedJob, handle func(context.Context, occurrence.Claimed) error) {
	job.handle = handle
	s.Advance(time.Hour)
	s.work()
}

func failWith(text string) func(context.Context, occurrence.Claimed) error {
	return func(context.Context, occurrence.Claimed) error { return errors.New(text) }
}

func postpone(context.Context, occurrence.Claimed) error {
	return occurrence.NotYet(2*time.Hour, errors.New("too early"))
}

// claim lets every back-off and lease pass, and claims the only job for a worker that never reports.
func (s *flowShop) claim() occurrence.Claimed {
	s.t.Helper()
	s.Advance(time.Hour)
	claimed, err := s.db.ClaimOccurrences(s.t.Context(), occurrence.ClaimOccurrences{Worker: "w"})
	require.NoError(s.t, err)
	require.Len(s.t, claimed, 1)
	return claimed[0]
}

func TestErrorOfAJobThatHasRecoveredIsOnlyInItsStory(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := s.defineScripted()
	subject := s.add(job.Job, "a", occurrence.RecordOptions{})
	s.attempt(job, failWith("down"))
	byError := ops.Filter{State: occurrence.Waiting, Error: "down"}
	require.Len(t, listAll(t, s.db, byError), 1)

	s.attempt(job, postpone)
	assert.Equal(t, "scheduled", s.item(subject).Wait)
	assert.Empty(t, s.item(subject).Error)
	assert.Empty(t, listAll(t, s.db, byError))
	assert.Equal(t, []string{"attempt_failed: down"}, errorsOf(show(t, s.db, subject)))
}

func TestJobIsFailingFromItsSecondLostLeaseInARow(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := s.defineScripted()
	subject := s.add(job.Job, "a", occurrence.RecordOptions{})
	first := s.claim()
	s.claim()
	assert.Zero(t, s.detail("job").Failing)
	assert.Empty(t, s.item(subject).Error)

	last := s.claim()
	detail := s.detail("job")
	assert.Equal(t, 1, detail.Failing)
	assert.WithinDuration(t, first.LeaseUntil, detail.FailingSince, 0)
	assert.Contains(t, detail.FailingError, "its worker has died")
	assert.Equal(t, detail.FailingError, s.item(subject).Error)
	stored, err := s.db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{ID: last.ID})
	require.NoError(t, err)
	assert.Empty(t, stored.LastError)
}

func TestLostLeasesWithProgressInBetweenAreNoFailure(t *testing.T) {
	s := newFlowShop(t, byInput)
	job := s.defineScripted()
	subject := s.add(job.Job, "a", occurrence.RecordOptions{})
	s.claim()
	s.attempt(job, postpone)
	s.Advance(time.Hour)
	s.claim()
	s.claim()
	assert.Zero(t, s.detail("job").Failing)
	assert.Empty(t, s.item(subject).Error)
}
