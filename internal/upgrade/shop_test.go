//go:build unix

package upgrade

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The releases' stores have jobs of these kinds, so their names, steps and results must stay.
var (
	shopQueue  = countersign.Application("shop")
	orderJob   = occurrence.Define[string]("order", occurrence.JobOptions{})
	reindexJob = occurrence.Define[string]("reindex", occurrence.JobOptions{})
)

// Each order is named after where the fill leaves it.
const (
	asleep     = "asleep"      // after its charge
	notShipped = "not shipped" // its last step has failed
	notCharged = "not charged" // its call has certainly had no effect
	inDoubt    = "in doubt"    // the answer to its call is lost, and the look-up fails
	abandoned  = "abandoned"   // its worker has died during the call
	givenUp    = "given up"    // its call was refused, and its compensation has failed once
)

type reservation struct {
	Shelf int `json:"shelf"`
}

// A shop handles orders and debounced jobs, and notes what reaches other systems.
type shop struct {
	db       ack.CallStore
	isBroken bool // each order stops where its name says
	done     []string
}

func (s *shop) note(words ...any) { s.done = append(s.done, strings.TrimSpace(fmt.Sprintln(words...))) }

func (s *shop) handleOrder(ctx context.Context, order string, job occurrence.Claimed) error {
	reserved, err := occurrence.Step(ctx, s.db, job, "reserve", func(context.Context, string) (reservation, error) {
		s.note(order, "is reserved")
		return reservation{Shelf: 7}, nil
	})
	if err != nil {
		return err
	}
	charge, err := ack.Call(ctx, s.db, job, "charge",
		func(context.Context, string) (string, error) { return s.charge(order) },
		func(context.Context, string) (string, bool, error) { return s.findCharge() })
	if err != nil {
		return err
	}
	if order == asleep {
		if err := occurrence.Sleep(ctx, s.db, job, "wait", time.Hour); err != nil {
			return err
		}
	}
	_, err = occurrence.Step(ctx, s.db, job, "ship", func(context.Context, string) (bool, error) {
		if s.isBroken {
			return false, errors.New("no lorry")
		}
		s.note(order, "is shipped from shelf", reserved.Shelf, "with charge", charge)
		return true, nil
	})
	return err
}

func (s *shop) charge(order string) (string, error) {
	switch {
	case !s.isBroken:
		s.note(order, "is charged")
		return "new", nil
	case order == notCharged:
		return "", ack.NotDone(errors.New("the bank is closed"))
	case order == inDoubt:
		return "", errors.New("timeout")
	case order == givenUp:
		return "", ack.Never(errors.New("the card is stolen"))
	}
	return "old", nil
}

func (s *shop) findCharge() (id string, found bool, err error) {
	if s.isBroken {
		return "", false, errors.New("timeout")
	}
	return "found", true, nil
}

func (s *shop) compensate(_ context.Context, order string, _ occurrence.Claimed, failed occurrence.Occurrence) error {
	if s.isBroken {
		return errors.New("the warehouse is closed")
	}
	reserved, _, err := occurrence.StepResult[reservation](failed, "reserve")
	s.note(order, "frees shelf", reserved.Shelf)
	return err
}

func (s *shop) runDue(ctx context.Context, t *testing.T, db processes.Database) {
	w := occurrence.NewWorker(db, shopQueue, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	orderJob.Handle(w, s.handleOrder)
	orderJob.OnGiveUp(w, s.compensate)
	reindexJob.Handle(w, func(_ context.Context, change string, _ occurrence.Claimed) error {
		s.note(change, "is indexed")
		return nil
	})
	_, err := w.RunDue(ctx)
	require.NoError(t, err)
}

// A dyingStore is that of a worker that dies before it can store the answer to a call.
type dyingStore struct{ ack.CallStore }

func (dyingStore) RecordEvidence(context.Context, ack.RecordEvidence) (ack.Recorded, error) {
	return ack.Recorded{}, &countersign.MalformedError{Field: "worker", Reason: "has died"}
}

// orders leaves jobs between their steps, and calls in each state.
func (f *filling) orders() {
	record := func(order string) {
		_, err := orderJob.Record(f.ctx, f.db, order, &occurrence.RecordOptions{Scope: shopQueue, ID: order, OrderKey: order})
		require.NoError(f, err)
	}
	for _, order := range []string{asleep, notShipped, notCharged, inDoubt, givenUp} {
		record(order)
	}
	broken := &shop{db: f.db, isBroken: true}
	broken.runDue(f.ctx, f.T, f.db)

	record(abandoned)
	claimed, err := f.db.ClaimOccurrences(f.ctx, occurrence.ClaimOccurrences{Scope: shopQueue, Worker: "worker-1", Lease: time.Minute})
	require.NoError(f, err)
	require.Len(f, claimed, 1)
	broken.db = dyingStore{f.db}
	require.ErrorContains(f, broken.handleOrder(f.ctx, abandoned, claimed[0]), "has died")
}

func debounce(ctx context.Context, t *testing.T, db processes.Database, article string, change int) {
	id := fmt.Sprint(article, " ", change)
	_, err := reindexJob.Record(ctx, db, id, &occurrence.RecordOptions{Scope: shopQueue, ID: id, UniqueKey: article, Replace: true, Delay: time.Minute})
	require.NoError(t, err)
}

// debouncedJobs leaves two waiting jobs, each of which has replaced another one.
func (f *filling) debouncedJobs() {
	for _, article := range []string{"lamp", "desk"} {
		debounce(f.ctx, f.T, f.db, article, 1)
		debounce(f.ctx, f.T, f.db, article, 2)
	}
}

// checkShopWaits checks the facts that release 8df8771 has not stored, and that the backfill adds.
func checkShopWaits(t *testing.T, db processes.Database) {
	page, err := db.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: shopQueue, Trigger: "order", State: occurrence.Waiting})
	require.NoError(t, err)
	reasons := map[string]string{}
	var failing []string
	for _, job := range page.Occurrences {
		reasons[job.IdempotencyID] = job.WaitReason
		if !job.FailingSince.IsZero() {
			failing = append(failing, job.IdempotencyID)
		}
	}
	assert.Equal(t, map[string]string{"asleep": "sleeping", "in doubt": "in_doubt", "not shipped": "", "not charged": ""}, reasons)
	assert.ElementsMatch(t, []string{"not shipped", "not charged"}, failing)
}

// finishShopJobs checks that no finished step or call is repeated, and that each other one is made.
func finishShopJobs(t *testing.T, db processes.Database, clock *manualClock) {
	debounce(t.Context(), t, db, "desk", 3)
	clock.add(time.Minute)
	working := &shop{db: db}
	working.runDue(t.Context(), t, db)
	assert.ElementsMatch(t, []string{
		"asleep is shipped from shelf 7 with charge old",
		"not shipped is shipped from shelf 7 with charge old",
		"not charged is charged",
		"not charged is shipped from shelf 7 with charge new",
		"in doubt is shipped from shelf 7 with charge found",
		"abandoned is shipped from shelf 7 with charge found",
		"given up frees shelf 7",
		"lamp 2 is indexed",
		"desk 3 is indexed",
	}, working.done)
}

const outboxKind = "shipments"

var outboxKeys = []string{"begun", "waiting"}

func outboxMessage(key string, n int) relay.Message {
	return relay.Message{Kind: outboxKind, Key: key, ID: fmt.Sprint(n), Payload: fmt.Append(nil, key, " ", n)}
}

// outbox leaves messages that are published, that have failed, that wait, and one without a key.
func (f *filling) outbox() {
	require.NoError(f, relay.Send(f.ctx, f.db, outboxMessage("begun", 1), outboxMessage("begun", 2), outboxMessage("begun", 3)))
	claimed, err := f.db.ClaimEffects(f.ctx, relay.ClaimEffects{Relay: "relay-1", Kinds: []string{outboxKind}})
	require.NoError(f, err)
	require.Len(f, claimed, 1)
	sent := claimed[0].Publications
	_, err = f.db.SettleEffects(f.ctx, relay.SettleEffects{
		Lease: claimed[0].Lease, Results: []relay.Result{{EffectID: sent[0].Effect.ID, Outcome: durable.Applied}},
		Failed: sent[1].Effect.ID, Error: "no route to host",
	})
	require.NoError(f, err)
	require.NoError(f, relay.Send(f.ctx, f.db, outboxMessage("waiting", 1), relay.Message{Kind: outboxKind, Payload: []byte("without a key")}))
}

// finishOutbox checks that an old id is still a duplicate, and that each key keeps its order.
func finishOutbox(t *testing.T, db processes.Database) {
	ctx := t.Context()
	require.NoError(t, relay.Send(ctx, db, outboxMessage("begun", 1), outboxMessage("begun", 4), outboxMessage("waiting", 1)))
	byOwner := map[string]string{}
	for {
		claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "relay-2", Kinds: []string{outboxKind}, Owners: 10})
		require.NoError(t, err)
		if len(claimed) == 0 {
			break
		}
		for _, c := range claimed {
			published := relay.SettleEffects{Lease: c.Lease}
			for _, p := range c.Publications {
				byOwner[c.Owner] += string(p.Effect.Payload.Bytes) + ";"
				published.Results = append(published.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
			}
			_, err = db.SettleEffects(ctx, published)
			require.NoError(t, err)
		}
	}
	assert.ElementsMatch(t, []string{"begun 2;begun 3;begun 4;", "waiting 1;", "without a key;"}, slices.Collect(maps.Values(byOwner)))
}
