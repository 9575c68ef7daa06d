package storetest

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

// takeTurns claims one job at a time, each with a handle that knows nothing of the earlier claims.
func takeTurns(t T, h Harness) {
	const tenants = 3
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("a")))
	for n := range tenants {
		s.setUp(occurrence.ConfigureTrigger{Scope: tenantScope(n), Trigger: "a", LiveLeases: 10})
		s.send(accepted, workOf(tenantScope(n), "a", "1", "2", "3"))
		s.db.clock.pass(time.Second)
	}
	claim := func() occurrence.Claimed {
		t.Helper()
		all, err := s.db.handle().ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: shop.EventStore}, Worker: "w"})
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
	urgent := workOf(tenantScope(tenants-1), "a", "urgent")
	urgent.Records[0].Priority = 1
	s.send(accepted, urgent)
	if job := claim(); job.IdempotencyID != "urgent" {
		t.Fatalf("want the higher priority before the next turn, got job %s of %+v", job.IdempotencyID, job.Scope)
	}
}
