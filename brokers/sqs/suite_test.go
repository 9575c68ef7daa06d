package sqs_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/sqs"
	"github.com/countersign/countersign/brokertest"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const suiteLease = 2 * time.Second

func TestSuite(t *testing.T) {
	t.Parallel()
	var suites sync.WaitGroup // they mostly wait, so the number of CPUs is no limit
	defer suites.Wait()
	for name, newServer := range map[string]func(testing.TB) server{"model": modelServer, "elasticmq": elasticMQ} {
		for kind, suffix := range map[string]string{"standard": standard, "fifo": fifo} {
			suites.Go(func() {
				t.Run(name+"_"+kind, func(t *testing.T) {
					newServer(t) // skips without a server
					brokertest.Run(t, brokertest.Harness{
						Broker: name + ", " + kind, Client: "aws-sdk-go-v2", Lease: suiteLease, Idle: 3 * time.Second, Unordered: suffix == standard, Parallel: true, OrdersKeys: true,
						DescribesMessages: true,
						NewWithLease: func(t *testing.T, lease time.Duration) brokertest.Queue {
							return suiteQueue(newServer(t), suffix, lease)
						},
					})
				})
			})
		}
	}
}

func suiteQueue(s server, suffix string, lease time.Duration) brokertest.Queue {
	visibility := strconv.Itoa(int(lease.Seconds()))
	attributes := settings{"VisibilityTimeout": visibility}
	maxBytes := 1 << 20
	if s.model != nil { // it decodes each request in this process, which takes long for a megabyte under the race detector
		maxBytes = 64 << 10
		attributes["MaximumMessageSize"] = strconv.Itoa(maxBytes)
	}
	q := s.newQueue(suffix, attributes)
	dead := s.newQueue(suffix, nil)
	group := ""
	if suffix == fifo {
		group = "group"
	}
	result := brokertest.Queue{
		Source:    func() ack.Source { return q.source(dropRejected) },
		Publisher: func() relay.Publisher { return q.publisher() },
		UnroutedPublisher: func() relay.Publisher {
			return sqs.New(s.client, sqs.Options{Queue: func(relay.Publication) string { return "missing-" + q.name() }})
		},
		MaxBytes: maxBytes,
		Publish: func(ctx context.Context, key string, payload []byte) error {
			return q.send(ctx, group, string(payload), texts{sqs.HeaderID: key})
		},
		PublishWithVersion: func(ctx context.Context, key string, payload []byte, version uint32) error {
			return q.send(ctx, group, string(payload), texts{sqs.HeaderID: key, sqs.HeaderSchemaVersion: fmt.Sprint(version)})
		},
		PublishWithHeaders: func(ctx context.Context, key string, payload []byte, headers map[string]string) error {
			all := texts{sqs.HeaderID: key}
			maps.Copy(all, headers)
			return q.send(ctx, group, string(payload), all)
		},
		Subject: q.name(),
		PublishWithoutKey: func(ctx context.Context, payload []byte) error {
			if !xmlText.Match(payload) {
				return errors.ErrUnsupported
			}
			return q.send(ctx, group, string(payload), nil)
		},
		Recreate: func(ctx context.Context) error {
			err := q.delete(ctx)
			return errors.Join(err, q.create(ctx))
		},
		LimitDeliveries: func(_ context.Context, limit int) error {
			q.redriveTo(dead, limit)
			return nil
		},
		Close:   q.delete, // the client has no Close
		Backlog: q.backlog,
		DeadLetters: func() ack.Source {
			q.redriveTo(dead, 1000)
			return dead.source(dropRejected)
		},
		SourceWithoutDeadLetters: func() ack.Source { return q.source(sqs.SourceOptions{}) },
		BreakDeadLetters:         dead.delete,
	}
	if s.model != nil {
		result.Restart = func(_ context.Context, whileDown func()) error {
			s.model.inject(faults{isDown: true})
			whileDown()
			s.model.inject(faults{})
			return nil
		}
	}
	return result
}

func (q *queue) publisher() *sqs.Publisher {
	return sqs.New(q.client, sqs.Options{Queue: func(relay.Publication) string { return q.url }})
}

func TestConsumerOutlastsAKilledServer(t *testing.T) {
	t.Parallel()
	address, control := serverenv.SQS.Controlled(t)
	q := server{t, newClient(address, nil), nil}.newQueue(standard, settings{"VisibilityTimeout": "2"})
	c := pulltest.Consume(t, q.source(dropRejected), ack.Options{}, nil)
	q.sendKeys("", "before")
	c.AwaitHandled(1)
	require.NoError(t, control.Restart(t.Context()))
	pulltest.Await(t, "the restored queue", func() bool { // ElasticMQ answers before it has restored its queues
		_, err := q.backlog(t.Context())
		return err == nil
	})
	q.sendKeys("", "after")
	q.awaitSize(0)
	assert.Contains(t, c.Handled(), "after")
}

func TestKilledConsumersLoseNothing(t *testing.T) {
	t.Parallel()
	brokerrun.KillConsumers(t, brokerrun.Broker{
		Create: func(t *testing.T) (string, brokertest.Queue, brokertest.Queue) {
			s := elasticMQ(t)
			in := s.newQueue(standard, settings{"VisibilityTimeout": "3"})
			out := s.newQueue(standard, nil)
			return in.url + " " + out.url,
				brokertest.Queue{Publish: in.publish, Backlog: in.backlog},
				brokertest.Queue{Source: func() ack.Source { return out.source(dropRejected) }, Backlog: out.backlog}
		},
		Join: func(t *testing.T, address string) (ack.Source, relay.Publisher) {
			in, out, _ := strings.Cut(address, " ")
			s := elasticMQ(t)
			return sqs.Source(s.client, in, dropRejected), (&queue{server: s, url: out}).publisher()
		},
	})
}

func (q *queue) publish(ctx context.Context, key string, payload []byte) error {
	return q.send(ctx, "", string(payload), texts{sqs.HeaderID: key})
}

func BenchmarkOnce(b *testing.B) {
	brokerrun.CompareWithLoop(b, func(b *testing.B) brokerrun.Contest {
		q := elasticMQ(b).newQueue(standard, nil)
		return brokerrun.Contest{Publish: q.publish, Source: func() ack.Source { return q.source(dropRejected) }, Loop: q.loop, Backlog: q.backlog}
	})
}

type handler = func(ctx context.Context, key string, payload []byte) error

// loop is the cheapest way to use SQS: each worker receives a full batch, handles it side by side, and deletes it with one request.
func (q *queue) loop(ctx context.Context, handle handler) error {
	ctx, stop := context.WithCancelCause(ctx)
	var workers sync.WaitGroup
	for left := brokerrun.InFlight; left > 0; left -= 10 {
		workers.Go(func() {
			for ctx.Err() == nil {
				if err := q.handleBatch(ctx, min(left, 10), handle); err != nil {
					stop(err)
				}
			}
		})
	}
	workers.Wait()
	stop(nil)
	return context.Cause(ctx)
}

func (q *queue) handleBatch(ctx context.Context, size int, handle handler) error {
	out, err := q.client.ReceiveMessage(ctx, &awssqs.ReceiveMessageInput{
		QueueUrl: &q.url, MaxNumberOfMessages: int32(size), WaitTimeSeconds: 2,
		MessageAttributeNames: []string{"All"}, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"SentTimestamp"},
	})
	if err != nil || len(out.Messages) == 0 {
		return err
	}
	in := &awssqs.DeleteMessageBatchInput{QueueUrl: &q.url}
	errs := make([]error, len(out.Messages))
	var handlers sync.WaitGroup
	for i, msg := range out.Messages {
		handlers.Go(func() { errs[i] = handle(ctx, *msg.MessageAttributes[sqs.HeaderID].StringValue, []byte(*msg.Body)) })
		in.Entries = append(in.Entries, types.DeleteMessageBatchRequestEntry{Id: new(strconv.Itoa(i)), ReceiptHandle: msg.ReceiptHandle})
	}
	handlers.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	_, err = q.client.DeleteMessageBatch(ctx, in)
	return err
}
