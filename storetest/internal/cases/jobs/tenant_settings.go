package jobs

import (
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

func keepLimitsOfTenant(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	tenant := tenantScope(1)
	configure := func(req occurrence.ConfigureTrigger) {
		t.Helper()
		req.Scope = tenant
		req.Trigger = "a"
		if _, err := s.Store.ConfigureTrigger(t.Context(), req); err != nil {
			t.Fatalf("configure %+v: %v", req, err)
		}
	}
	// claim takes a new job, or else finds the queue idle.
	claim := func(code occurrence.Definition, hasJob bool, want occurrence.Settings, when string) {
		t.Helper()
		if hasJob {
			if _, err := numberJob.Record(t.Context(), s.Store, 0, &occurrence.RecordOptions{Scope: tenant}); err != nil {
				t.Fatalf("%s: record: %v", when, err)
			}
		}
		req := occurrence.ClaimOccurrences{Scope: tenant, Worker: "w", Lease: occurrence.MaxLease, Definitions: map[string]occurrence.Definition{"a": code}}
		if _, err := s.Store.ClaimOccurrences(t.Context(), req); err != nil {
			t.Fatalf("%s: claim: %v", when, err)
		}
		triggers, err := s.Store.ReadQueue(t.Context(), tenant)
		if err != nil || len(triggers) != 1 || triggers[0].Settings != want {
			t.Fatalf("%s: want the settings %+v, got %+v, %v", when, want, triggers, err)
		}
	}
	rate := occurrence.RateLimit{Count: 100, Period: time.Minute, Burst: 100}
	old := occurrence.Definition{LiveLeases: 20, AttemptLimit: 5}
	next := occurrence.Definition{LiveLeases: 30, AttemptLimit: 6, RateLimit: rate}

	configure(occurrence.ConfigureTrigger{LiveLeases: 20, NoRateLimit: true})
	claim(old, true, occurrence.Settings{LiveLeases: 20, AttemptLimit: 5}, "with the values of the code")
	claim(next, false, occurrence.Settings{LiveLeases: 20, AttemptLimit: 6}, "after a deployment")
	configure(occurrence.ConfigureTrigger{AttemptLimit: 6})
	claim(old, true, occurrence.Settings{LiveLeases: 20, AttemptLimit: 6}, "while the old code still claims")
	claim(next, true, occurrence.Settings{LiveLeases: 20, AttemptLimit: 6}, "with the new code again")

	configure(occurrence.ConfigureTrigger{Reset: true, RateLimit: rate})
	claim(next, true, occurrence.Settings{LiveLeases: 30, AttemptLimit: 6, RateLimit: rate}, "after a reset")
	claim(old, true, occurrence.Settings{LiveLeases: 20, AttemptLimit: 5, RateLimit: rate}, "after a reset and a rollback")
}
