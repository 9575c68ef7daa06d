package differential

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/require"
)

func TestRoutineEndingsLeaveNothingBehind(t *testing.T) {
	onMemory(t, discardJobs, fenceDiscard, closeCompensatedJobs, snoozeJob, freeTicks)
}

func TestBulkInsertCommitsWithItsTransaction(t *testing.T) { onEachBackend(t, recordInBulk) }

func (s *jobStore) read(id string) occurrence.Occurrence {
	s.Helper()
	job, err := s.db.ReadOccurrence(s.Context(), occurrence.ReadOccurrence{ID: id})
	require.NoError(s, err)
	return job
}

// The second job needs both the order key and the slot of the first.
func discardJobs(s *jobStore) {
	slot := occurrence.NewLimit("one slot", occurrence.LimitOptions{Concurrency: 1})
	job := occurrence.Define[string]("pointless", occurrence.JobOptions{Limits: []*occurrence.Limit{slot}})
	job.Handle(s.worker, func(_ context.Context, p string, _ occurrence.Claimed) error {
		return fmt.Errorf("%s: %w", p, occurrence.Discard(errors.New("deleted")))
	})
	job.OnGiveUp(s.worker, func(context.Context, string, occurrence.Claimed, occurrence.Occurrence) error {
		s.Error("a discarded job was given up")
		return nil
	})
	ordered := occurrence.RecordOptions{OrderKey: "album"}
	ids := []string{s.record(job, "photo", ordered), s.record(job, "photo", ordered)}
	s.work()
	for _, id := range ids {
		require.Equal(s, []any{occurrence.Cancelled, "photo: deleted"}, []any{s.read(id).State, s.read(id).LastError})
	}
	s.verify()
	require.Empty(s, s.prune(job.Trigger(), occurrence.GiveUpTrigger(job.Trigger())))
}

func fenceDiscard(s *jobStore) {
	job := occurrence.Define[string]("fenced", occurrence.JobOptions{})
	claim := func() occurrence.Lease {
		claimed, err := s.db.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{Worker: "w", Triggers: []string{job.Trigger()}})
		require.NoError(s, err)
		require.Len(s, claimed, 1)
		return claimed[0].Lease
	}
	discard := func(l occurrence.Lease) (occurrence.Settled, error) {
		return s.db.FailOccurrence(s.Context(), occurrence.FailOccurrence{Lease: l, Never: true, Discard: true})
	}
	var lost *occurrence.LeaseLostError
	id := s.record(job, "", occurrence.RecordOptions{})
	stale := claim()
	s.advance(time.Hour)
	current := claim()
	_, err := discard(stale)
	require.ErrorAs(s, err, &lost)
	require.Equal(s, occurrence.InProgress, s.read(id).State)
	for _, isRepeated := range []bool{false, true} {
		settled, err := discard(current)
		require.NoError(s, err)
		require.Equal(s, []any{occurrence.Cancelled, isRepeated}, []any{settled.State, settled.Already})
	}

	id = s.record(job, "", occurrence.RecordOptions{})
	current = claim()
	s.cancel(id)
	_, err = discard(current)
	require.ErrorAs(s, err, &lost, "an operator's cancellation is no repeated discard")
}

func closeCompensatedJobs(s *jobStore) {
	job := occurrence.Define[string]("closed", occurrence.JobOptions{Attempts: 1, CloseAfterGiveUp: true})
	job.Handle(s.worker, func(context.Context, string, occurrence.Claimed) error { return errors.New("down") })
	job.OnGiveUp(s.worker, func(ctx context.Context, p string, claimed occurrence.Claimed, _ occurrence.Occurrence) error {
		switch p {
		case "in a transaction":
			return s.db.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error { return claimed.Complete(ctx, tx) })
		case "discarded":
			return occurrence.Discard(errors.New("it has not compensated"))
		}
		return nil
	})
	want := map[string]occurrence.State{"plain": occurrence.Cancelled, "in a transaction": occurrence.Cancelled, "discarded": occurrence.Quarantined}
	for p, state := range want {
		id := s.record(job, p, occurrence.RecordOptions{OrderKey: "key", UniqueKey: p})
		s.work()
		require.Equal(s, state, s.read(id).State, p)
		s.verify()
		if state == occurrence.Quarantined {
			s.cancel(id)
		}
	}
	require.Empty(s, s.prune(job.Trigger(), occurrence.GiveUpTrigger(job.Trigger())))
}

// Package occurrence tests that snoozes have no limit, which takes a thousand of them.
func snoozeJob(s *jobStore) {
	job := occurrence.Define[string]("snoozing", occurrence.JobOptions{})
	job.Handle(s.worker, func(context.Context, string, occurrence.Claimed) error { return occurrence.Snooze(time.Hour) })
	id := s.record(job, "", occurrence.RecordOptions{})
	s.work()
	got := s.read(id)
	require.Equal(s, []any{occurrence.Waiting, 0, ""}, []any{got.State, got.Attempt, got.LastError})
	require.WithinDuration(s, got.RecordedAt.Add(time.Hour), got.DueAt, time.Minute)
	s.cancel(id)
}

func freeTicks(s *jobStore) {
	job := occurrence.Define[string]("ticking", occurrence.JobOptions{Attempts: 1, CloseAfterGiveUp: true})
	triggers := []string{job.Trigger(), occurrence.GiveUpTrigger(job.Trigger())}
	results := []error{nil, errors.New("down"), nil, nil}
	job.Handle(s.worker, func(context.Context, string, occurrence.Claimed) error {
		result := results[0]
		results = results[1:]
		return result
	})
	job.OnGiveUp(s.worker, func(context.Context, string, occurrence.Claimed, occurrence.Occurrence) error { return nil })
	require.NoError(s, job.Schedule(s.Context(), s.db, "@hourly", ""))
	for range 2 {
		s.advance(time.Hour)
		s.work()
	}
	require.Empty(s, s.prune(triggers...), "a tick and its compensation go with their payloads")

	s.work()
	require.Len(s, s.expire(2*time.Hour, triggers...), 1, "JobIDs keeps the id")
	s.work()
	require.Empty(s, results, "each tick has run once")
}

func recordInBulk(s *jobStore) {
	job := occurrence.Define[string]("bulk", occurrence.JobOptions{})
	payloads := slices.Repeat([]string{"item"}, occurrence.MaxRecords+1)
	for _, end := range []error{errors.New("roll back"), nil} {
		var recorded []occurrence.Recorded
		err := s.db.(store.Transactor).Atomically(s.Context(), func(ctx context.Context, tx store.Backend) (err error) {
			recorded, err = job.RecordAll(ctx, tx, payloads, nil)
			return errors.Join(err, end)
		})
		require.ErrorIs(s, err, end)
		require.Len(s, recorded, len(payloads))
		page, err := s.db.ListOccurrences(s.Context(), occurrence.ListOccurrences{Scope: countersign.DefaultScope(), Limit: occurrence.MaxPageLimit})
		require.NoError(s, err)
		if end != nil {
			recorded = nil
		}
		require.Len(s, page.Occurrences, len(recorded))
	}
}
