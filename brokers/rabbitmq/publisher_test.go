package rabbitmq_test

import (
	"context"
	"crypto/rand"
	"strings"
	"sync"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/brokers/rabbitmq"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/relay"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func publication(payload string) relay.Publication {
	return relay.Publication{ID: rand.Text(), Owner: "owner", Effect: durable.Effect{ID: "effect", Kind: "kind", Payload: durable.Payload{Bytes: []byte(payload)}}}
}

// publish retries as a relay does.
func publish(t *testing.T, p relay.Publisher, payload string) {
	t.Helper()
	pub := publication(payload)
	await(t, "the publication", func() bool {
		err := p.Publish(t.Context(), pub)
		require.False(t, runner.IsNever(err), "parked: %v", err)
		return err == nil
	})
}

func TestMessageOfAPublication(t *testing.T) {
	t.Parallel()
	q := newQueue(t, nil)
	pub := publication("a")
	pub.Effect.Kind = q.name
	publisher := rabbitmq.New(q.network.dial, rabbitmq.Options{})
	require.NoError(t, publisher.Publish(t.Context(), pub))
	msg := q.take(q.name)
	assert.Equal(t, pub.ID, msg.MessageId)
	assert.Equal(t, amqp.Persistent, msg.DeliveryMode)
	assert.NotZero(t, msg.Timestamp)
	assert.Equal(t, "owner", msg.Headers[rabbitmq.HeaderOwner])

	require.NoError(t, publisher.Close())
	assert.ErrorIs(t, publisher.Publish(t.Context(), pub), countersign.ErrClosed)
	assert.EqualError(t, publisher.Publish(t.Context(), pub), "rabbitmq: the publisher is closed")
	assert.Zero(t, q.network.openConnections())
}

func TestEachFailureHitsOnlyItsMessage(t *testing.T) {
	t.Parallel()
	const each = 30
	q := newQueue(t, quorum())
	full := newQueue(t, amqp.Table{"x-max-length": 0, "x-overflow": "reject-publish"})
	// The kind is the exchange, and the owner the routing key.
	publisher := rabbitmq.New(q.network.dial, rabbitmq.Options{
		Exchange:   func(p relay.Publication) string { return p.Effect.Kind },
		RoutingKey: func(p relay.Publication) string { return p.Owner },
	})
	var publishing sync.WaitGroup
	for _, test := range []struct {
		exchange, routingKey, effect string
		count, size                  int
		failure                      string
		isParked                     bool
	}{
		{routingKey: q.name, count: each},
		{routingKey: q.name + ".missing", count: each, failure: "NO_ROUTE"},
		{exchange: q.name + ".missing", count: each, failure: "NOT_FOUND"},
		{routingKey: full.name, count: each, failure: "has not taken"},
		{routingKey: q.name, count: 1, size: 16<<20 + 1, failure: "larger than", isParked: true},
		{routingKey: q.name, count: 1, effect: strings.Repeat("x", 200_000), failure: "frame", isParked: true},
		{routingKey: strings.Repeat("x", 256), count: 1, failure: "routing key", isParked: true},
	} {
		for range test.count {
			publishing.Go(func() {
				pub := publication(strings.Repeat("x", test.size))
				pub.Effect.Kind = test.exchange
				pub.Effect.ID = test.effect
				pub.Owner = test.routingKey
				err := publisher.Publish(t.Context(), pub)
				assert.Equal(t, test.isParked, runner.IsNever(err), err)
				if test.failure == "" {
					assert.NoError(t, err)
				} else {
					assert.ErrorContains(t, err, test.failure)
				}
			})
		}
	}
	publishing.Wait()
	q.awaitLeft(each)
}

func TestPublisherNeedsADial(t *testing.T) {
	publisher := rabbitmq.New(nil, rabbitmq.Options{})
	assert.ErrorIs(t, publisher.Publish(t.Context(), publication("a")), countersign.ErrMalformed)
	assert.NoError(t, publisher.Close())
}

func TestBrokerIsBlockedAndKilled(t *testing.T) {
	t.Parallel()
	url, control := serverenv.RabbitMQ.Controlled(t)
	q := newQueueAt(t, url, quorum())
	publisher := rabbitmq.New(q.network.dial, toQueue(q.name))
	s := q.source()
	for _, payload := range []string{"rejected", "a", "b"} {
		publish(t, publisher, payload)
	}
	rejected := receive(t, s, "rejected")

	must(control.Admin(t.Context(), "set_vm_memory_high_watermark", "absolute", "1"))
	unrouted := rabbitmq.New(q.network.dial, toQueue("missing"))
	await(t, "the alarm", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), quietTime)
		defer cancel()
		err := unrouted.Publish(ctx, publication("blocked"))
		require.Error(t, err)
		require.False(t, runner.IsNever(err))
		return strings.Contains(err.Error(), "blocks publishers")
	})
	ctx, cancel := context.WithTimeout(t.Context(), quietTime)
	defer cancel()
	require.Error(t, rejected.Reject(ctx, "on purpose"))
	// The dead letter has blocked a connection, but not the one that acknowledges.
	for acknowledged := 0; acknowledged < 2; {
		if d := must(tryReceive(t, s, patience)); string(d.Message().Payload) != "rejected" {
			acknowledge(t, d)
			acknowledged++
		}
	}
	await(t, "the acknowledgments", func() bool {
		return strings.Contains(must(control.Admin(t.Context(), "list_queues", "name", "messages")), q.name+"\t1\n")
	})

	require.NoError(t, control.Restart(t.Context()))
	q.connectAdmin()
	publish(t, publisher, "c")
	seen := map[string]bool{}
	for !seen["c"] || !seen["rejected"] {
		seen[string(must(tryReceive(t, s, patience)).Message().Payload)] = true
	}
	assert.Len(t, seen, 2)
}
