package pubsub_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"testing"
	"time"

	gcppubsub "cloud.google.com/go/pubsub/v2"
	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/pubsub"
	"github.com/countersign/countersign/brokertest"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/storetest/netfault"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const suiteLease = 2 * time.Second

func TestSuite(t *testing.T) {
	t.Parallel()
	var suites sync.WaitGroup // they mostly wait, so the number of CPUs is no limit
	defer suites.Wait()
	for name, isStrict := range map[string]bool{"defaults": false, "ordered_and_exactly_once": true} {
		suites.Go(func() {
			t.Run(name, func(t *testing.T) {
				brokertest.Run(t, brokertest.Harness{
					Broker: "pstest, " + name, Client: "cloud.google.com/go/pubsub/v2", Lease: suiteLease, Unordered: !isStrict, Parallel: true,
					// pstest never removes a message that it has forwarded, so that holds up its key. The model has the tests of ordered subscriptions.
					OrdersKeys:        !isStrict,
					DescribesMessages: true,
					NewWithLease:      func(t *testing.T, lease time.Duration) brokertest.Queue { return suiteQueue(t, isStrict, lease) },
				})
			})
		})
	}
}

func suiteQueue(t *testing.T, isStrict bool, lease time.Duration) brokertest.Queue {
	s := newServer(t)
	proxy, err := netfault.Listen(s.pstest.Addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = proxy.Close() })
	s.client, s.layer = connect(t, proxy.Addr())
	q := s.newQueue("orders", &pubsubpb.Subscription{
		AckDeadlineSeconds: int32(lease.Seconds()), EnableMessageOrdering: isStrict, EnableExactlyOnceDelivery: isStrict,
	})
	dead := s.newQueue("dead", nil)
	setPolicy := func(ctx context.Context, limit int) error {
		q.config.DeadLetterPolicy = policyTo(dead.id, int32(limit)).DeadLetterPolicy
		err := q.unsubscribe(ctx)
		return errors.Join(err, q.subscribe(ctx))
	}
	return brokertest.Queue{
		Source:            func() ack.Source { return q.source(pubsub.SourceOptions{DropRejected: true, ExactlyOnce: isStrict}) },
		Publisher:         func() relay.Publisher { return publisherTo(s.client, q.id) },
		UnroutedPublisher: func() relay.Publisher { return publisherTo(s.client, "missing") },
		MaxBytes:          gcppubsub.MaxPublishRequestBytes,
		Publish:           q.publish,
		PublishWithVersion: func(ctx context.Context, key string, payload []byte, version uint32) error {
			return q.send(ctx, "key", payload, texts{pubsub.HeaderID: key, pubsub.HeaderSchemaVersion: fmt.Sprint(version)})
		},
		PublishWithHeaders: func(ctx context.Context, key string, payload []byte, headers map[string]string) error {
			all := texts{pubsub.HeaderID: key}
			maps.Copy(all, headers)
			return q.send(ctx, "key", payload, all)
		},
		Subject: q.id,
		PublishWithoutKey: func(ctx context.Context, payload []byte) error {
			if len(payload) == 0 { // a message needs data or an attribute
				return q.send(ctx, "", payload, texts{"eventType": "OBJECT_DELETE"})
			}
			return q.send(ctx, "", payload, nil)
		},
		Recreate: func(ctx context.Context) error {
			err := q.unsubscribe(ctx)
			s.pstest.ClearMessages()
			return errors.Join(err, q.subscribe(ctx))
		},
		LimitDeliveries: setPolicy,
		Close:           func(context.Context) error { return s.client.Close() },
		Backlog:         q.backlog,
		Restart: func(_ context.Context, whileDown func()) error {
			proxy.Refuse(true)
			proxy.Cut()
			whileDown()
			proxy.Refuse(false)
			return nil
		},
		DeadLetters: func() ack.Source {
			require.NoError(t, setPolicy(t.Context(), 100))
			return dead.source(dropRejected)
		},
		SourceWithoutDeadLetters: func() ack.Source { return q.source(pubsub.SourceOptions{ExactlyOnce: isStrict}) },
		BreakDeadLetters: func(context.Context) error { // pstest refuses to delete the topic of a policy
			s.layer.inject(refuse[*pubsubpb.PublishRequest](status.Error(codes.NotFound, "the topic is deleted")))
			return nil
		},
	}
}

func (q *queue) publish(ctx context.Context, key string, payload []byte) error {
	return q.send(ctx, "key", payload, texts{pubsub.HeaderID: key})
}

func TestKilledConsumersLoseNothing(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	brokerrun.KillConsumers(t, brokerrun.Broker{
		Create: func(t *testing.T) (string, brokertest.Queue, brokertest.Queue) {
			s := newServer(t)
			in := s.newQueue("orders", &pubsubpb.Subscription{AckDeadlineSeconds: 3})
			out := s.newQueue("placed", nil)
			return s.pstest.Addr,
				brokertest.Queue{Publish: in.publish, Backlog: in.backlog},
				brokertest.Queue{Source: func() ack.Source { return out.source(dropRejected) }}
		},
		Join: func(t *testing.T, address string) (ack.Source, relay.Publisher) {
			client, _ := connect(t, address)
			return pubsub.Source(client, "orders", dropRejected), publisherTo(client, "placed")
		},
	})
}

func BenchmarkOnce(b *testing.B) {
	brokerrun.CompareWithLoop(b, func(b *testing.B) brokerrun.Contest {
		q := newServer(b).newQueue("orders", nil)
		return brokerrun.Contest{Publish: q.publish, Source: func() ack.Source { return q.source(dropRejected) }, Loop: q.loop, Backlog: q.backlog}
	})
}

type handler = func(ctx context.Context, key string, payload []byte) error

// loop has workers that pull a batch, handle it side by side, and acknowledge it with one request. The client's Subscriber
// would be no match: pstest streams fewer than 100 messages a second.
func (q *queue) loop(ctx context.Context, handle handler) error {
	const batchSize = brokerrun.InFlight / 2
	ctx, stop := context.WithCancelCause(ctx)
	var workers sync.WaitGroup
	for range brokerrun.InFlight / batchSize {
		workers.Go(func() {
			for ctx.Err() == nil {
				if err := q.handleBatch(ctx, batchSize, handle); err != nil {
					stop(err)
				}
			}
		})
	}
	workers.Wait()
	stop(nil)
	return context.Cause(ctx)
}

func (q *queue) handleBatch(ctx context.Context, size int32, handle handler) error {
	response, err := q.client.SubscriptionAdminClient.Pull(ctx, &pubsubpb.PullRequest{Subscription: q.config.Name, MaxMessages: size})
	if err != nil || len(response.ReceivedMessages) == 0 {
		return err
	}
	request := &pubsubpb.AcknowledgeRequest{Subscription: q.config.Name}
	errs := make([]error, len(response.ReceivedMessages))
	var handlers sync.WaitGroup
	for i, received := range response.ReceivedMessages {
		handlers.Go(func() { errs[i] = handle(ctx, received.Message.Attributes[pubsub.HeaderID], received.Message.Data) })
		request.AckIds = append(request.AckIds, received.AckId)
	}
	handlers.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return q.client.SubscriptionAdminClient.Acknowledge(ctx, request)
}
