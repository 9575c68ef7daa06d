package jobs

import (
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// takeTurns claims one job at a time, each with a handle that knows nothing of the earlier claims.
func takeTurns(t suite.T, h suite.Harness) {
	const tenants = 3
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	for n := range tenants {
		s.SetUp(occurrence.ConfigureTrigger{Scope: tenantScope(n), Trigger: "a", LiveLeases: 10})
		s.Send(model.Accepted, sample.WorkOf(tenantScope(n), "a", "1", "2", "3"))
		s.DB.Clock.Pass(time.Second)
	}
	claim := func() occurrence.Claimed {
		t.Helper()
		all, err := s.DB.Handle().ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: sample.Shop.EventStore}, Worker: "w"})
		if err != nil || len(all) != 1 {
			t.Fatalf("want one job, got %+v, %v", all, err)
		}
		return all[0]
	}
	for _, id := range []string{"1", "2"} {
		served := map[countersign.Scope]bool{}
		for range tenants {
			job := claim()
			if served[job.Scope] || job.IdempotencyID != id {
				t.Fatalf("want job %s of a queue that has not had its turn, got job %s of %+v", id, job.IdempotencyID, job.Scope)
			}
			served[job.Scope] = true
		}
	}
	urgent := sample.WorkOf(tenantScope(tenants-1), "a", "urgent")
	urgent.Records[0].Priority = 1
	s.Send(model.Accepted, urgent)
	if job := claim(); job.IdempotencyID != "urgent" {
		t.Fatalf("want the higher priority before the next turn, got job %s of %+v", job.IdempotencyID, job.Scope)
	}
	passFullBacklog(session.New(t, h))
}

// passFullBacklog claims behind more jobs than a store reads at once. Their trigger is at its limit in their queue.
func passFullBacklog(s *session.Session) {
	s.Helper()
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a"), sample.AnyPayload("b")))
	const backlog = 1100
	var requests []occurrence.RecordOccurrences
	for ids := range slices.Chunk(sample.Numbered("job", backlog), occurrence.MaxRecords) {
		requests = append(requests, sample.WorkOf(tenantScope(0), "a", ids...))
	}
	for _, req := range append(requests, sample.WorkOf(tenantScope(0), "b", "of another trigger"), sample.WorkOf(tenantScope(1), "a", "of another queue")) {
		if _, err := s.Store.RecordOccurrences(s.Context(), req); err != nil {
			s.Fatalf("record: %v", err)
		}
		s.DB.Clock.Pass(time.Second)
	}
	const lanes, claims = 3, 5
	claimed := 0
	for range claims {
		all, err := s.Store.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: sample.Shop.EventStore}, Worker: "w", Max: lanes})
		if err != nil {
			s.Fatalf("claim: %v", err)
		}
		claimed += len(all)
	}
	if claimed != lanes {
		s.Fatalf("want one job of each trigger in each queue, got %d of %d. A backlog of %d jobs must not hide those of another trigger or queue", claimed, lanes, backlog)
	}
}
