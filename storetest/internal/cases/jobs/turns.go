package jobs

import (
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
}
