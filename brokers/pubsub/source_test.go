package pubsub_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/pubsub"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

var (
	exactlyOnce = &pubsubpb.Subscription{EnableExactlyOnceDelivery: true}
	ordered     = &pubsubpb.Subscription{EnableMessageOrdering: true}
)

func failing(key string) func(context.Context, ack.Message) error {
	return func(_ context.Context, m ack.Message) error {
		if m.Key == key {
			return errors.New("on purpose")
		}
		return nil
	}
}

func TestAcknowledgmentIsConfirmedOnlyWithExactlyOnce(t *testing.T) {
	for _, isExactlyOnce := range []bool{false, true} {
		onModel(t, &pubsubpb.Subscription{EnableExactlyOnceDelivery: isExactlyOnce}, func(s *model) {
			s.sendKeys("", "a")
			source := s.source(pubsub.SourceOptions{ExactlyOnce: isExactlyOnce})
			assert.Equal(s, isExactlyOnce, source.Confirms())
			late := pulltest.Receive(s, source)
			current := pulltest.Receive(s, source)

			confirmed, err := late.Ack(s.Context())
			assert.False(s, confirmed)
			assert.Equal(s, isExactlyOnce, err != nil, err)
			assert.Equal(s, 1, s.size())

			confirmed, err = current.Ack(s.Context())
			require.NoError(s, err)
			assert.Equal(s, isExactlyOnce, confirmed)
			assert.Zero(s, s.size())
		})
	}
}

func TestEachAckIDHasItsOwnResult(t *testing.T) {
	onModel(t, exactlyOnce, func(s *model) {
		keys := []string{"first", "fine", "busy", "invalid", "last"}
		s.sendKeys("", keys...)
		tries := map[string]int{}
		s.failure = func(body string) string {
			tries[body]++
			switch {
			case body == "busy" && tries[body] <= 2:
				return "TRANSIENT_FAILURE_ACK_ID"
			case body == "invalid":
				return invalidAckID
			}
			return ""
		}
		s.layer.inject(func(ctx context.Context, request any) (proto.Message, error) {
			time.Sleep(time.Millisecond) // so acknowledgments gather
			return s.answer(ctx, request)
		})
		source := s.source(pubsub.SourceOptions{ExactlyOnce: true})
		var deliveries []ack.Delivery
		for range keys {
			deliveries = append(deliveries, pulltest.Receive(s, source))
		}
		results := make(chan string)
		for _, d := range deliveries {
			go func() {
				confirmed, err := d.Ack(s.Context())
				results <- fmt.Sprint(d.Message().Key, " ", confirmed, " ", err == nil)
			}()
		}
		var got []string
		for range keys {
			got = append(got, <-results)
		}
		assert.ElementsMatch(s, []string{"first true true", "fine true true", "busy true true", "invalid false false", "last true true"}, got)
		assert.Equal(s, 1, tries["invalid"])
		assert.Equal(s, 1, s.size())
	})
}

func TestFailedAcknowledgmentIsRepeatedOnlyIfThatCanHelp(t *testing.T) {
	for code, requests := range map[codes.Code]int{codes.Unavailable: 2, codes.ResourceExhausted: 2, codes.PermissionDenied: 1} {
		onModel(t, exactlyOnce, func(s *model) {
			s.sendKeys("", "a")
			d := pulltest.Receive(s, s.source(pubsub.SourceOptions{ExactlyOnce: true}))
			s.layer.inject(func(context.Context, any) (proto.Message, error) {
				s.layer.inject(s.answer)
				return nil, status.Error(code, "on purpose")
			})
			confirmed, _ := d.Ack(s.Context())
			assert.Equal(s, requests == 2, confirmed, code)
			assert.Equal(s, requests, s.layer.count("Acknowledge"), code)
		})
	}
}

// The client's Subscriber would extend both messages for an hour.
func TestNothingExtendsBeyondTheCap(t *testing.T) {
	const limit = time.Minute
	onModel(t, ordered, func(s *model) {
		s.sendKeys("key", "stuck", "behind")
		began := time.Now()
		pulltest.Consume(s, s.source(pubsub.SourceOptions{}), ack.Options{Concurrency: 2, MaxExtension: limit}, func(ctx context.Context, _ ack.Message) error {
			<-ctx.Done()
			return ctx.Err()
		})
		time.Sleep(time.Second)
		other := pulltest.Consume(s, s.source(pubsub.SourceOptions{}), ack.Options{}, nil)
		time.Sleep(limit - time.Since(began))
		assert.Empty(s, other.Handled())
		time.Sleep(limit + 30*time.Second) // the stuck consumer has room to take them once more
		assert.Equal(s, []string{"stuck", "behind"}, other.Handled())
	})
}

func TestGateExtendsOnlyUpToItsCap(t *testing.T) {
	t.Run("without a limit", func(t *testing.T) { checkCapOfGate(t, &pubsubpb.Subscription{}) })
	t.Run("with a limit", func(t *testing.T) { checkCapOfGate(t, policyTo("dead", 5)) })
}

func checkCapOfGate(t *testing.T, config *pubsubpb.Subscription) {
	config.AckDeadlineSeconds = 30
	onModel(t, config, func(s *model) {
		s.sendKeys("", "a")
		gate, err := ack.NewGate(memory.New(), ack.Contract{
			Version: 1, OperationScope: "test", RequiredEffect: "none", Effect: ack.ExternalWithoutLookup, EvidenceSource: "the test", Reviewer: "nobody",
			Lease: ack.LeasePolicy{Extend: true, Cap: 2 * time.Minute}, Retry: ack.RetryPolicy{AttemptLimit: 1}, Retention: ack.Retention{Redelivery: time.Hour},
		}, ack.Options{Concurrency: 1, Logger: slog.New(slog.DiscardHandler)})
		require.NoError(s, err)
		ctx, stop := context.WithCancel(s.Context())
		ended := make(chan error)
		go func() {
			ended <- gate.Run(ctx, s.source(pubsub.SourceOptions{}), func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
				for ctx.Err() == nil { // it ignores the end of its own context
					a.Progress()
					time.Sleep(time.Second)
				}
				return ack.Evidence{}, ctx.Err()
			})
		}()
		began := time.Now()
		time.Sleep(time.Second)
		_, err = s.source(pubsub.SourceOptions{}).Receive(s.Context())
		assert.NoError(s, err)
		assert.InDelta(s, 120, time.Since(began).Seconds(), 30)
		stop()
		assert.ErrorIs(t, <-ended, context.Canceled)
		time.Sleep(time.Minute) // the handler and the last pull end
	})
}

func TestDelayIsAtMostTenMinutes(t *testing.T) {
	onModel(t, &pubsubpb.Subscription{}, func(s *model) {
		s.sendKeys("", "a")
		source := s.source(pubsub.SourceOptions{})
		require.NoError(s, pulltest.Receive(s, source).Nack(s.Context(), "on purpose", time.Hour))
		began := time.Now()
		_, err := source.Receive(s.Context()) // many idle pulls end meanwhile
		require.NoError(s, err)
		assert.InDelta(s, 600, time.Since(began).Seconds(), 1)
	})
}

func TestOrderingKeysKeepTheirOrder(t *testing.T) {
	t.Parallel()
	for name, isReadable := range map[string]bool{"model": true, "model with unreadable settings": false} {
		t.Run(name, func(t *testing.T) {
			onModel(t, ordered, func(s *model) {
				if !isReadable {
					s.hideSettings()
				}
				pulltest.CheckOrder(s, s.sendKeys, func() ack.Source { return s.source(pubsub.SourceOptions{}) })
			})
		})
	}
	t.Run("pstest", func(t *testing.T) {
		q := newServer(t).newQueue("orders", ordered)
		pulltest.CheckOrder(t, q.sendKeys, func() ack.Source { return q.source(dropRejected) })
	})
}

func TestOrderingKeysHoldNothingUpWithoutOrdering(t *testing.T) {
	onModel(t, &pubsubpb.Subscription{}, func(s *model) {
		s.sendKeys("key", "poison", "b", "c")
		c := pulltest.Consume(s, s.source(pubsub.SourceOptions{}), ack.Options{}, failing("poison"))
		assert.ElementsMatch(s, []string{"b", "c"}, c.AwaitHandled(2))
	})
}

func TestDeadLetterPolicyTakesOnlyTheFailingMessageOfAKey(t *testing.T) {
	config := policyTo("dead", 5)
	config.EnableMessageOrdering = true
	onModel(t, config, func(s *model) {
		s.sendKeys("key", "poison", "b", "c")
		c := pulltest.Consume(s, s.source(pubsub.SourceOptions{}), ack.Options{}, failing("poison"))
		pulltest.Await(s, "an empty subscription", func() bool { return s.size() == 0 })
		assert.Equal(s, []string{"b", "c"}, c.Handled())
		assert.Equal(s, []string{"poison"}, s.dead)
		assert.Equal(s, map[string]ack.Refusal{"test:poison": ack.Exhausted}, c.Refusals())
	})
}

func TestUnreadablePolicyTakesOnlyTheFailingMessageOfAKey(t *testing.T) {
	for _, isOrdered := range []bool{false, true} {
		config := policyTo("dead", 5)
		config.EnableMessageOrdering = isOrdered
		onModel(t, config, func(s *model) {
			s.hideSettings()
			s.sendKeys("key", "poison", "b", "c")
			c := pulltest.Consume(s, s.source(pubsub.SourceOptions{}), ack.Options{}, func(ctx context.Context, m ack.Message) error {
				assert.True(s, m.Key == "poison" || m.ReceiveCount == 1, m.Key)
				return failing("poison")(ctx, m)
			})
			pulltest.Await(s, "an empty subscription", func() bool { return s.size() == 0 })
			assert.ElementsMatch(s, []string{"b", "c"}, c.Handled())
			assert.Equal(s, []string{"poison"}, s.dead)
		})
	}
}

func TestLateForwardingKeepsTheOrder(t *testing.T) {
	config := policyTo("dead", 5)
	config.EnableMessageOrdering = true
	onModel(t, config, func(s *model) {
		s.extraAttempts = 2
		s.sendKeys("key", "first", "second")
		var failures atomic.Int32
		c := pulltest.Consume(s, s.source(pubsub.SourceOptions{}), ack.Options{}, func(_ context.Context, m ack.Message) error {
			if m.Key == "first" && failures.Add(1) <= 5 {
				return errors.New("not yet")
			}
			return nil
		})
		assert.Equal(s, []string{"first", "second"}, c.AwaitHandled(2))
	})
}

func TestMessageExpiresWithTheLongerRetention(t *testing.T) {
	for want, config := range map[time.Duration]*pubsubpb.Subscription{
		7 * 24 * time.Hour: {},
		time.Hour:          {MessageRetentionDuration: durationpb.New(time.Hour)},
		2 * time.Hour:      {MessageRetentionDuration: durationpb.New(time.Hour), TopicMessageRetentionDuration: durationpb.New(2 * time.Hour)},
	} {
		onModel(t, config, func(s *model) {
			s.sendKeys("", "a")
			m := pulltest.Receive(s, s.source(pubsub.SourceOptions{})).Message()
			assert.Equal(s, want, m.ExpiresAt.Sub(m.PublishedAt))
		})
	}
}

func TestDeletedTopicIsReportedAndItsMessagesAreHandled(t *testing.T) {
	onModel(t, &pubsubpb.Subscription{Topic: "_deleted-topic_"}, func(s *model) {
		s.sendKeys("", "a")
		source := s.source(pubsub.SourceOptions{})
		assert.ErrorContains(s, pulltest.ReceiveError(s, source), "topic is deleted")
		assert.Equal(s, "a", pulltest.Receive(s, source).Message().Key)
	})
}

func TestStopDoesNotWaitForAnIdlePull(t *testing.T) {
	onModel(t, &pubsubpb.Subscription{}, func(s *model) {
		c := pulltest.Consume(s, s.source(pubsub.SourceOptions{}), ack.Options{}, nil)
		time.Sleep(time.Second)
		began := time.Now()
		c.Stop()
		assert.LessOrEqual(s, time.Since(began), time.Second)
	})
}

// Each pstest begins with the same ID, as two topics can.
func TestEqualIDsOfTwoTopicsAreTwoMessages(t *testing.T) {
	t.Parallel()
	db := memory.New()
	var handled atomic.Int64
	for range 2 {
		q := newServer(t).newQueue("orders", nil)
		require.NoError(t, q.send(t.Context(), "", []byte("same"), nil))
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() {
			ended <- ack.Once(ctx, q.source(dropRejected), db, "test", func(context.Context, *memory.Tx, ack.Message) (int64, error) {
				return handled.Add(1), nil
			}, ack.Options{})
		}()
		q.awaitEmpty()
		stop()
		assert.ErrorIs(t, <-ended, context.Canceled)
	}
	assert.EqualValues(t, 2, handled.Load())
}

func TestMessageOfAnotherClientHasItsKeyAndTrace(t *testing.T) {
	t.Parallel()
	q := newServer(t).newQueue("orders", nil)
	require.NoError(t, q.send(t.Context(), "", nil, texts{"event": "17", "googclient_traceparent": "parent", "googclient_tracestate": "state"}))
	key := func(msg *pubsubpb.PubsubMessage) string { return msg.Attributes["event"] }
	m := pulltest.Receive(t, q.source(pubsub.SourceOptions{Key: key, DropRejected: true})).Message()
	assert.Equal(t, []string{"17", "parent", "state"}, []string{m.Key, m.Traceparent, m.Tracestate})
	assert.False(t, m.IDIsPosition)
}

func TestMessageAboveTheLimitOfGRPCArrives(t *testing.T) {
	t.Parallel()
	q := newServer(t).newQueue("orders", nil)
	data := bytes.Repeat([]byte{1}, 5<<20)
	require.NoError(t, q.send(t.Context(), "", data, nil))
	assert.Len(t, pulltest.Receive(t, q.source(dropRejected)).Message().Payload, len(data))
}
