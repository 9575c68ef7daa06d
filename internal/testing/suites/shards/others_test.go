//go:build unix

package shards

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// reportOthers counts the operations that may involve several shards.
func (c cluster) reportOthers(t *testing.T, s *mongo.Store) {
	const calls = 2 * manyCallers
	const eventStore = "idle"
	followUp := func(ctx context.Context, id string) error {
		m := once.Message{Handler: "with-job", ID: id, PublishedAt: time.Now()}
		return errorOf(once.Do(ctx, s, m, func(ctx context.Context, tx *mongo.Tx) (bool, error) { return true, tx.Record(ctx, "mail", id, 1) }))
	}
	require.NoError(t, followUp(t.Context(), "first"))
	for _, callers := range []int{1, manyCallers} {
		found := c.count(t, func() {
			inParallel(t, callers, calls, func(ctx context.Context, i int) error { return followUp(ctx, fmt.Sprint(callers, "/", i)) })
		})
		c.report(t, fmt.Sprintf("message with a follow-up job, %d callers", callers), calls, found)
	}
	c.reportGate(t, s, calls)
	c.reportRelay(t, s, calls)

	register(t, s, eventStore)
	inParallel(t, manyCallers, manyTenants, func(ctx context.Context, i int) error { return allowManyLeases(ctx, s, tenant(eventStore, i)) })
	worker := occurrence.NewWorker(s, tenant(eventStore, 0).Scope(), occurrence.WorkerOptions{})
	occurrence.Handle(worker, triggerID, func(context.Context, int, occurrence.Claimed) error { return nil })
	c.reportIdle(t, "worker of one queue", worker.Run)
	worker = occurrence.NewWorker(s, countersign.Scope{EventStore: eventStore}, occurrence.WorkerOptions{})
	occurrence.Handle(worker, triggerID, func(context.Context, int, occurrence.Claimed) error { return nil })
	c.reportIdle(t, fmt.Sprintf("worker over %d queues", manyTenants), worker.Run)
	nowhere := relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })
	c.reportIdle(t, "relay", relay.New(s, nowhere, relay.Options{}).Run)
}

// reportRelay publishes all effects, at first for one owner at a time.
func (c cluster) reportRelay(t *testing.T, s *mongo.Store, calls int) {
	inParallel(t, manyCallers, 2*calls, func(ctx context.Context, i int) error { return commit(ctx, s, fmt.Sprint("relayed-", i), 0) })
	found := c.count(t, func() {
		inParallel(t, 1, calls, func(ctx context.Context, _ int) error { return errorOf(publish(ctx, s, 1)) })
	})
	c.report(t, "owner of a relay that claims 1", calls, found)
	owners := 0
	found = c.count(t, func() {
		for n := -1; n != 0; owners += n {
			var err error
			n, err = publish(t.Context(), s, manyCallers)
			require.NoError(t, err)
		}
	})
	c.report(t, fmt.Sprint("owner of a relay that claims ", manyCallers), owners, found)
}

// reportIdle counts each second as a call.
func (c cluster) reportIdle(t *testing.T, what string, run func(context.Context) error) {
	const seconds = 5
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error)
	go func() { ended <- run(ctx) }()
	time.Sleep(2 * time.Second) // the first round reads more
	c.report(t, "second of an idle "+what, seconds, c.count(t, func() { time.Sleep(seconds * time.Second) }))
	stop()
	require.ErrorIs(t, <-ended, context.Canceled)
}

func (c cluster) reportGate(t *testing.T, s *mongo.Store, messages int) {
	gate, err := ack.NewGate(s, ack.Contract{
		Version: 1, OperationScope: "payments", RequiredEffect: "one charge", Effect: ack.ExternalWithoutLookup, EvidenceSource: "the provider",
		Reviewer: "payments team", Confirms: true, Retry: ack.RetryPolicy{AttemptLimit: 1},
		Retention: ack.Retention{Redelivery: time.Hour, Evidence: 24 * time.Hour},
	}, ack.Options{})
	require.NoError(t, err)
	source := &countedSource{left: messages, acknowledged: make(chan struct{}, messages)}
	charge := func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{ID: "charge"}, nil }
	found := c.count(t, func() { require.ErrorIs(t, gate.Run(t.Context(), source, charge), countersign.ErrClosed) })
	c.report(t, "message of a gate", messages, found)
	assert.Len(t, source.acknowledged, messages)
	assert.Zero(t, found.twoPhaseCommits())
}

// A countedSource delivers a number of messages once.
type countedSource struct {
	left         int
	acknowledged chan struct{}
}

func (s *countedSource) Confirms() bool { return true }

func (s *countedSource) Receive(context.Context) (ack.Delivery, error) {
	if s.left == 0 {
		return nil, countersign.ErrClosed
	}
	s.left--
	return delivery{id: fmt.Sprint(s.left), acknowledged: s.acknowledged}, nil
}

type delivery struct {
	id           string
	acknowledged chan<- struct{}
}

func (d delivery) Message() ack.Message {
	return ack.Message{ID: d.id, Key: d.id, ReceiveCount: 1, PublishedAt: time.Now()}
}

func (d delivery) Ack(context.Context) (bool, error) {
	d.acknowledged <- struct{}{}
	return true, nil
}

func (delivery) Nack(context.Context, string, time.Duration) error { return nil }
func (delivery) Extend(context.Context) error                      { return nil }
func (delivery) Reject(context.Context, string) error              { return nil }
