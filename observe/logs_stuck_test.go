package observe_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var errBroken = errors.New("it is broken")

// A stuckWork adds work that fails, and returns what runs it.
type stuckWork func(t *testing.T, db *memory.Store, log *slog.Logger) (run func(context.Context) error)

func failingRelay(db *memory.Store, log *slog.Logger, failure error) func(context.Context) error {
	publisher := relay.PublisherFunc(func(context.Context, relay.Publication) error { return failure })
	return relay.New(db, publisher, relay.Options{AttemptLimit: 2, Logger: log}).Run
}

func failingMessage(failure error) stuckWork {
	return func(t *testing.T, db *memory.Store, log *slog.Logger) func(context.Context) error {
		require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "placed", ID: "m"}))
		return failingRelay(db, log, failure)
	}
}

func failingEffect(t *testing.T, db *memory.Store, log *slog.Logger) func(context.Context) error {
	addWork(t, db)
	return failingRelay(db, log, errBroken)
}

// lostEffect has used up its attempts in relays that have died, so the next claim parks it.
func lostEffect(t *testing.T, db *memory.Store, log *slog.Logger) func(context.Context) error {
	addWork(t, db)
	for range 2 {
		claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "dead", Lease: time.Second, Wait: time.Minute})
		require.NoError(t, err)
		require.Len(t, claimed, 1)
	}
	return failingRelay(db, log, nil)
}

// effectWithoutReceipt is published, but another effect's receipt has its id.
func effectWithoutReceipt(t *testing.T, db *memory.Store, log *slog.Logger) func(context.Context) error {
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	_, err := db.CommitOwner(t.Context(), durable.Commit{
		Owner: "o", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
		Effects:  []durable.Intent{{ID: "e", Payload: payload}, {ID: "other", Payload: payload}},
		Receipts: []durable.TerminalReceipt{{ID: "e", EffectID: "other", Outcome: durable.Applied, Payload: payload}},
	})
	require.NoError(t, err)
	return failingRelay(db, log, nil)
}

func failingProjection(failure error) stuckWork {
	return func(t *testing.T, db *memory.Store, log *slog.Logger) func(context.Context) error {
		addWork(t, db)
		return projection.New(db, "p", func(string, durable.Record) (*proof.Fact, error) { return nil, failure }, projection.Options{Logger: log}).Run
	}
}

func failingObserver(failure error) stuckWork {
	return func(t *testing.T, db *memory.Store, log *slog.Logger) func(context.Context) error {
		addWork(t, db)
		options := eventlog.ObserverOptions{Name: "o", Sequence: projection.Feed(), Logger: log}
		observer, err := eventlog.NewObserver(db, func(context.Context, eventlog.Delivery) error { return failure }, options)
		require.NoError(t, err)
		return observer.Run
	}
}

func failingFlow(t *testing.T, db *memory.Store, log *slog.Logger) func(context.Context) error {
	checkout := flow.Define[int, int]("checkout", flow.Options{Attempts: 1})
	_, err := checkout.Start(t.Context(), db, 1, nil)
	require.NoError(t, err)
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: log})
	checkout.Handle(w, func(f *flow.Run, _ int) (int, error) {
		return flow.Step(f, "ship", func(context.Context, string) (int, error) { return 0, errBroken })
	})
	return w.Run
}

func TestWorkThatNeedsAnOperatorIsLoggedAsAnError(t *testing.T) {
	const allRetries = 20 * time.Minute
	parked := []string{"an outbox message is parked", "countersign retry", "subject=effect/"}
	quarantined := []string{"a partition is quarantined", "countersign retry", "subject=partition/", "it is broken"}
	for name, c := range map[string]struct {
		work stuckWork
		time time.Duration
		want []string // in the only error; nil if the work is still being retried
	}{
		"a hopeless outbox message":   {failingMessage(relay.Never(errBroken)), time.Minute, append([]string{"it is broken"}, parked...)},
		"a failing outbox message":    {failingMessage(errBroken), time.Minute, nil},
		"an effect without attempts":  {failingEffect, time.Minute, parked},
		"an effect that kills relays": {lostEffect, time.Minute, parked},
		"an effect without a receipt": {effectWithoutReceipt, time.Minute, parked},
		"an observer":                 {failingObserver(errBroken), allRetries, quarantined},
		"an observer in an outage":    {failingObserver(eventlog.Outage(errBroken)), allRetries, nil},
		"a projection":                {failingProjection(errBroken), allRetries, quarantined},
		"a flow":                      {failingFlow, time.Millisecond, []string{"a flow is held", "retry the flow", "subject=job/", "it is broken"}},
	} {
		t.Run(name, func(t *testing.T) {
			var text bytes.Buffer
			synctest.Test(t, func(t *testing.T) {
				log := slog.New(slog.NewTextHandler(&text, &slog.HandlerOptions{Level: slog.LevelError}))
				run := c.work(t, memory.New(), log)
				ctx, cancel := context.WithTimeout(t.Context(), c.time)
				defer cancel()
				require.ErrorIs(t, run(ctx), context.DeadlineExceeded)
			})
			assert.Equal(t, min(len(c.want), 1), strings.Count(text.String(), "level=ERROR"), text.String())
			for _, words := range c.want {
				assert.Contains(t, text.String(), words)
			}
		})
	}
}
