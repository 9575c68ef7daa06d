package jobs

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// leaveOutScopes takes a job through all requests, and names no scope in any of them.
func leaveOutScopes(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	ctx := t.Context()
	var zero countersign.Scope
	canOperate := s.CanTest(suite.NeedQueueOperations)
	id := occurrence.ID(countersign.DefaultScope(), "a", "1")
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("a request without a scope: %v", err)
		}
	}
	expect := func(want occurrence.State) {
		t.Helper()
		job, err := s.Store.ReadOccurrence(ctx, occurrence.ReadOccurrence{ID: occurrence.ID(zero, "a", "1")})
		if err != nil || job.State != want || job.ID != id || job.Scope != countersign.DefaultScope() {
			t.Fatalf("want the job %s in the default queue, for which the zero scope stands; got the error %v and %+v", want, err, job)
		}
		if !canOperate {
			return
		}
		page, err := s.Store.ListOccurrences(ctx, occurrence.ListOccurrences{State: want})
		if err != nil || len(page.Occurrences) != 1 || page.Occurrences[0].Scope != job.Scope {
			t.Fatalf("list the jobs that are %s: %+v, %v", want, page, err)
		}
	}
	claim := func() occurrence.Lease {
		t.Helper()
		claimed, err := s.Store.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Worker: "w", Max: 10})
		if err != nil || len(claimed) != 1 || claimed[0].Scope != countersign.DefaultScope() {
			t.Fatalf("want the job of the default queue, got %+v, %v", claimed, err)
		}
		return claimed[0].Lease
	}

	must(s.Store.RegisterTriggers(ctx, trigger.RegisterTriggers{Triggers: []trigger.Trigger{sample.AnyPayload("a")}}))
	if all, err := s.Store.ReadTriggers(ctx, trigger.ReadTriggers{}); err != nil || len(all) != 1 {
		t.Fatalf("read the triggers: %+v, %v", all, err)
	}
	if canOperate {
		must(s.Store.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Trigger: "a", LiveLeases: 3}))
	}
	records := []occurrence.Record{{Trigger: "a", IdempotencyID: "1", Payload: []byte("1")}}
	must(s.Store.RecordOccurrences(ctx, occurrence.RecordOccurrences{Records: records}))
	neighbour := countersign.Application(countersign.DefaultScope().EventStore) // no request may reach it
	must(s.Store.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: neighbour, Records: records}))
	expect(occurrence.Waiting)
	if canOperate {
		if all, err := s.Store.ReadQueue(ctx, zero); err != nil || len(all) != 1 || all[0].Settings.LiveLeases != 3 {
			t.Fatalf("read the queue: %+v, %v", all, err)
		}
		for snapshot, err := range s.Store.ObserveOccurrences(ctx, occurrence.ObserveOccurrences{}) {
			if err != nil || len(snapshot.Occurrences) != 1 {
				t.Fatalf("observe the queue: %+v, %v", snapshot, err)
			}
			break
		}
	}

	must(s.Store.RenewLease(ctx, occurrence.RenewLease{Lease: claim()}))
	if !canOperate {
		s.DB.Clock.Pass(occurrence.MaxLease)
	} else if count, err := s.Store.ExpireWorker(ctx, occurrence.ExpireWorker{Worker: "w"}); err != nil || count != 1 {
		t.Fatalf("expire the worker: %d, %v", count, err)
	}
	must(s.Store.ReleaseOccurrence(ctx, occurrence.ReleaseOccurrence{Lease: claim()}))
	if waker, ok := s.Store.Backend.(occurrence.Waker); ok {
		must(waker.WakeOccurrence(ctx, occurrence.WakeOccurrence{ID: id}))
	}
	if canOperate {
		must(s.Store.FailOccurrence(ctx, occurrence.FailOccurrence{Lease: claim(), Never: true}))
		expect(occurrence.Quarantined)
		must(s.Store.RetryQuarantined(ctx, occurrence.RetryQuarantined{ID: id, Operator: "ann"}))
	}
	must(s.Store.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Lease: claim()}))
	expect(occurrence.Completed)
	if canOperate {
		if _, err := s.Store.CancelOccurrence(ctx, occurrence.CancelOccurrence{ID: id, Operator: "ann"}); !model.Is[*occurrence.FinishedError](err) {
			t.Errorf("cancel the completed job: %v", err)
		}
		if count, err := s.Store.PruneOccurrences(ctx, occurrence.PruneOccurrences{State: occurrence.Completed}); err != nil || count != 1 {
			t.Errorf("prune: %d, %v", count, err)
		}
	}
	if eraser, ok := s.Store.Backend.(occurrence.Eraser); ok {
		must(eraser.EraseOccurrence(ctx, occurrence.EraseOccurrence{ID: id, Operator: "ann"}))
	}

	if !s.CanTest(suite.NeedSchedules) {
		return
	}
	s.MustSchedule(occurrence.Schedule{ID: "s", Trigger: "a", Cron: "@every 1h"})
	s.DB.Clock.Pass(time.Hour)
	must(s.Store.TickSchedules(ctx, zero))
	claim()
}
