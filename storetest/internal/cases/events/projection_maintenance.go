package events

import (
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// dropBesideRunner drops a projection during a runner's lease, and after it. That runner must never
// start again from nothing.
func dropBesideRunner(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.CommitEffects("a")
	ctx := t.Context()
	claim := eventlog.ClaimObserver{Key: projection.Key("p"), Holder: "runner"}
	held, err := s.Store.ClaimObserver(ctx, claim)
	if err != nil {
		t.Fatalf("claim: %v", err)
	}
	save := projection.SaveCheckpoint{Projection: "p", Owner: "a", Checkpoint: proof.Checkpoint{Through: 1}, Fence: held.Fence}
	if err := s.Store.SaveCheckpoint(ctx, save); err != nil {
		t.Fatalf("save a checkpoint under the current fence: %v", err)
	}
	wantPosition := func(when string, want uint64) {
		got, err := projection.Read(ctx, s.Store, "p", "a")
		if err != nil || got.Through != want {
			t.Errorf("%s: want the checkpoint at %d, got %+v, %v", when, want, got, err)
		}
	}

	err = s.Store.DropProjection(ctx, "p")
	if _, ok := errors.AsType[*eventlog.ObserverHeldError](err); !ok {
		t.Errorf("a drop during the lease: want an *eventlog.ObserverHeldError, got %v", err)
	}
	wantPosition("after the refused drop", 1)

	s.DB.Clock.Pass(eventlog.DefaultLease)
	if err := s.Store.DropProjection(ctx, "p"); err != nil {
		t.Fatalf("a drop after the lease: %v", err)
	}
	err = s.Store.SaveCheckpoint(ctx, save)
	if _, ok := errors.AsType[*eventlog.UnknownObserverError](err); !ok {
		t.Errorf("a checkpoint after the drop: want an *eventlog.UnknownObserverError, got %v", err)
	}
	claim.MustExist = true
	_, err = s.Store.ClaimObserver(ctx, claim)
	if _, ok := errors.AsType[*eventlog.UnknownObserverError](err); !ok {
		t.Fatalf("a claim with MustExist after the drop: want an *eventlog.UnknownObserverError, got %v", err)
	}

	if _, err := s.Store.ClaimObserver(ctx, eventlog.ClaimObserver{Key: claim.Key, Holder: "new runner"}); err != nil {
		t.Fatalf("start the projection anew: %v", err)
	}
	err = s.Store.SaveCheckpoint(ctx, save)
	if _, ok := errors.AsType[*eventlog.StaleObserverError](err); !ok {
		t.Errorf("a checkpoint under the old fence: want an *eventlog.StaleObserverError, got %v", err)
	}
	wantPosition("after the drop", 0)
}

// skipFailingOwner tries to skip the owner at which a projection fails. The owner must stay set aside
// until a retry has applied its records.
func skipFailingOwner(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.CommitEffects("a")
	ctx := t.Context()
	key := projection.Key("p")
	catchUp := func(failure error) []eventlog.Partition {
		facts := func(string, durable.Record) (*proof.Fact, error) { return nil, failure }
		if err := projection.New(session.GuardProjections(t, s.Store.Backend.(projection.Backend)), "p", facts, projection.Options{}).CatchUp(ctx); err != nil {
			t.Fatalf("catch up: %v", err)
		}
		aside, err := s.Store.ReadPartitions(ctx, eventlog.ReadPartitions{Key: key})
		if err != nil {
			t.Fatalf("read partitions: %v", err)
		}
		return aside
	}
	aside := catchUp(model.ErrBody)
	if len(aside) != 1 {
		t.Fatalf("the failing owner must be set aside, got %+v", aside)
	}
	req := eventlog.RetryPartition{Key: key, Source: "a", Operator: "operator", Reason: "reason", Skip: true, Event: aside[0].From}
	if _, err := s.Store.RetryPartition(ctx, req); !errors.Is(err, countersign.ErrMalformed) {
		t.Errorf("a skip must be refused as malformed, got %v", err)
	}
	req.Skip = false
	if _, err := s.Store.RetryPartition(ctx, req); err != nil {
		t.Fatalf("retry: %v", err)
	}
	aside = catchUp(nil)
	got, err := s.Store.ReadProgress(ctx, projection.ReadProgress{Projection: "p", Owner: "a"})
	if err != nil || got.Checkpoint.Through != got.Head.Position || len(aside) > 0 {
		t.Errorf("after the retry the owner must be up to date, got %+v, set aside %+v, %v", got, aside, err)
	}
}
