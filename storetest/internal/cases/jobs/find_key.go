package jobs

import (
	"context"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// soughtKey is the key that [findByUniqueKey] follows from job to job.
var soughtKey = occurrence.FindUniqueKey{Scope: sample.Queue, Trigger: "a", UniqueKey: "user-7"}

// expectFound wants the job with an idempotency id, or no job if that is empty.
func expectFound(s *session.Session, req occurrence.FindUniqueKey, want, when string) {
	s.Helper()
	got, err := s.Store.Backend.(occurrence.KeyFinder).FindUniqueKey(s.Context(), req)
	switch {
	case want == "" && !model.Is[*occurrence.UnknownOccurrenceError](err):
		s.Errorf("%s: want an UnknownOccurrenceError, got %q, %v", when, got, err)
	case want != "" && (got != want || err != nil):
		s.Errorf("%s: want job %q, got %q, %v", when, want, got, err)
	}
}

func findByUniqueKey(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	key := soughtKey.UniqueKey
	expectFound(s, soughtKey, "", "in an empty store")
	RecordJob(s, 1, occurrence.RecordOptions{UniqueKey: key, ID: "first"})
	RecordJob(s, 2, occurrence.RecordOptions{UniqueKey: key, ID: "duplicate"})
	expectFound(s, soughtKey, "first", "after a duplicate")
	expectFound(s, occurrence.FindUniqueKey{Trigger: "a", UniqueKey: key}, "", "in another queue")
	expectFound(s, occurrence.FindUniqueKey{Scope: sample.Queue, Trigger: "b", UniqueKey: key}, "", "of another kind")
	expectFound(s, occurrence.FindUniqueKey{Scope: sample.Queue, Trigger: "a", UniqueKey: "user-"}, "", "by a prefix")

	RecordJob(s, 3, occurrence.RecordOptions{UniqueKey: key, ID: "replacement", Replace: true})
	expectFound(s, soughtKey, "replacement", "after a replacement")
	running := claimDefined(s, occurrence.Definition{}, 1, "after a replacement")
	expectFound(s, soughtKey, "replacement", "while the job runs")
	RecordJob(s, 4, occurrence.RecordOptions{UniqueKey: key, ID: "next"})
	expectFound(s, soughtKey, "next", "while an earlier job runs")
	for _, job := range append(running, claimDefined(s, occurrence.Definition{}, 1, "after the key was reused")...) {
		if _, err := s.Store.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: sample.Queue, Lease: job.Lease}); err != nil {
			t.Fatalf("complete: %v", err)
		}
	}
	expectFound(s, soughtKey, "next", "after the job has completed")

	if s.CanTest(suite.NeedQueueOperations) {
		prune := func(state occurrence.State) {
			if _, err := s.Store.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{Scope: sample.Queue, State: state}); err != nil {
				t.Fatalf("prune: %v", err)
			}
		}
		prune(occurrence.Cancelled)
		expectFound(s, soughtKey, "next", "after an earlier job was pruned")
		prune(occurrence.Completed)
		expectFound(s, soughtKey, "", "after the job was pruned")
	}
	if s.CanTest(suite.NeedTransactions) {
		findInTransaction(s)
	}
}

func findInTransaction(s *session.Session) {
	const id = "uncommitted"
	err := s.Store.Backend.(store.Transactor).Atomically(s.Context(), func(ctx context.Context, tx store.Backend) error {
		o := occurrence.RecordOptions{Scope: sample.Queue, UniqueKey: soughtKey.UniqueKey, ID: id}
		if _, err := numberJob.Record(ctx, tx, 5, &o); err != nil {
			return err
		}
		finder, ok := tx.(occurrence.KeyFinder)
		if !ok { // a transaction need not have the optional interfaces of its backend
			return nil
		}
		got, err := finder.FindUniqueKey(ctx, soughtKey)
		if err == nil && got != id {
			s.Errorf("want the job of the same transaction, got %q", got)
		}
		return err
	})
	if err != nil {
		s.Fatalf("record and find a job in a transaction: %v", err)
	}
	expectFound(s, soughtKey, id, "after the commit")
}
