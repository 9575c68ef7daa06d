package rabbitmq_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/rabbitmq"
	"github.com/countersign/countersign/brokertest"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/relay"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
)

func toQueue(name string) rabbitmq.Options {
	return rabbitmq.Options{RoutingKey: func(relay.Publication) string { return name }}
}

func (q *queue) publishKeyed(ctx context.Context, key string, payload []byte) error {
	return q.send(ctx, amqp.Publishing{MessageId: key, Body: payload, Timestamp: time.Now()})
}

// A counter asks the broker how many messages its queues have, with those in flight. AMQP doesn't count
// these, and rabbitmqctl is slow to start, so concurrent callers share one call.
type counter struct {
	mu      sync.Mutex
	began   time.Time
	listing string
}

var backlogs counter

func (c *counter) count(ctx context.Context, control serverenv.Control, queue string) (int, error) {
	asked := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.began.Before(asked) {
		began := time.Now()
		listing, err := control.Admin(ctx, "list_queues", "--quiet", "name", "messages")
		if err != nil {
			return 0, err
		}
		c.began = began
		c.listing = listing
	}
	for line := range strings.Lines(c.listing) {
		if fields := strings.Fields(line); len(fields) == 2 && fields[0] == queue {
			return strconv.Atoi(fields[1])
		}
	}
	return 0, fmt.Errorf("the broker does not list the queue %s", queue)
}

func (q *queue) backlog(ctx context.Context) (int, error) {
	state, err := q.state(q.name)
	if err != nil || state.Messages > 0 || state.Consumers == 0 {
		return state.Messages, err
	}
	return backlogs.count(ctx, serverenv.RabbitMQ.SharedControl(q.tb), q.name)
}

func (q *queue) forSuite() brokertest.Queue {
	return brokertest.Queue{
		Publish: q.publishKeyed,
		PublishWithVersion: func(ctx context.Context, key string, payload []byte, version uint32) error {
			return q.send(ctx, amqp.Publishing{MessageId: key, Body: payload, Headers: amqp.Table{rabbitmq.HeaderSchemaVersion: fmt.Sprint(version)}})
		},
		PublishWithHeaders: func(ctx context.Context, key string, payload []byte, headers map[string]string) error {
			table := amqp.Table{}
			for name, value := range headers {
				table[name] = value
			}
			return q.send(ctx, amqp.Publishing{MessageId: key, Body: payload, Headers: table})
		},
		Subject:           q.name,
		PublishWithoutKey: func(ctx context.Context, payload []byte) error { return q.send(ctx, amqp.Publishing{Body: payload}) },
		Source: func() ack.Source {
			return rabbitmq.Source(q.network.dial, q.name, rabbitmq.SourceOptions{DropRejected: true, Logger: q.options().Logger})
		},
		DeadLetters: func() ack.Source {
			q.withDeadLetters(q.dead)
			return rabbitmq.Source(q.network.dial, q.dead, rabbitmq.SourceOptions{DropRejected: true})
		},
		SourceWithoutDeadLetters: func() ack.Source { return rabbitmq.Source(q.network.dial, q.name, rabbitmq.SourceOptions{}) },
		BreakDeadLetters:         func(context.Context) error { return q.delete(q.dead) },
		Recreate:                 func(context.Context) error { return q.recreate(q.arguments) },
		LimitDeliveries: func(_ context.Context, limit int) error {
			return q.recreate(quorum("x-delivery-limit", limit-1, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", q.dead))
		},
		Restart: func(_ context.Context, whileDown func()) error {
			q.network.cut(errors.New("the network is down"))
			defer q.network.cut(nil)
			whileDown()
			return nil
		},
		Close: func(context.Context) error {
			q.network.close()
			return nil
		},
		Backlog:           q.backlog,
		Publisher:         func() relay.Publisher { return rabbitmq.New(q.network.dial, toQueue(q.name)) },
		UnroutedPublisher: func() relay.Publisher { return rabbitmq.New(q.network.dial, toQueue(q.name+".missing")) },
		MaxBytes:          16 << 20,
	}
}

func TestSuite(t *testing.T) {
	t.Parallel()
	serverenv.RabbitMQ.Address(t)
	for name, arguments := range map[string]amqp.Table{"quorum": quorum(), "classic": nil} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			brokertest.Run(t, brokertest.Harness{
				Broker: "RabbitMQ, one node, a " + name + " queue", Client: "amqp091-go", Parallel: true, OrdersKeys: true, DescribesMessages: true,
				Idle: 11 * time.Second, // longer than the client's heartbeat
				New:  func(t *testing.T) brokertest.Queue { return newQueue(t, arguments).forSuite() },
			})
		})
	}
}

func BenchmarkOnce(b *testing.B) {
	serverenv.RabbitMQ.Address(b)
	brokerrun.CompareWithLoop(b, newContest)
}

func BenchmarkOnceAll(b *testing.B) {
	serverenv.RabbitMQ.Address(b)
	brokerrun.CompareBatches(b, newContest)
}

func newContest(b *testing.B) brokerrun.Contest {
	q := newQueue(b, quorum())
	publisher := rabbitmq.New(q.network.dial, toQueue(q.name))
	return brokerrun.Contest{
		Publish: func(ctx context.Context, key string, payload []byte) error {
			pub := publication(string(payload))
			pub.ID = key
			pub.Owner = key // with one owner, Once would keep an order that the loop ignores
			return publisher.Publish(ctx, pub)
		},
		Source: q.source,
		Loop:   q.plainLoop,
	}
}

// plainLoop has a pool of workers on one consumer, with the prefetch of a source.
func (q *queue) plainLoop(ctx context.Context, handle func(ctx context.Context, key string, payload []byte) error) error {
	return q.withChannel(func(ch *amqp.Channel) error {
		if err := ch.Qos(2*brokerrun.InFlight, 0, false); err != nil {
			return err
		}
		messages, err := ch.ConsumeWithContext(ctx, q.name, "", false, false, false, false, nil)
		if err != nil {
			return err
		}
		failures := make([]error, brokerrun.InFlight)
		var workers sync.WaitGroup
		for worker := range failures {
			workers.Go(func() {
				for msg := range messages {
					failures[worker] = handle(ctx, msg.MessageId, msg.Body)
					if failures[worker] != nil {
						return
					}
					failures[worker] = msg.Ack(false)
				}
			})
		}
		workers.Wait()
		return errors.Join(failures...)
	})
}

// The example has no output for go test to check, because that would run it without a broker too.
func TestExample(t *testing.T) {
	q := newQueue(t, nil)
	t.Setenv("AMQP_URL", q.url)
	t.Cleanup(func() { assert.NoError(t, errors.Join(q.delete("orders"), q.delete("orders.dead"))) })
	output := must(os.Create(filepath.Join(t.TempDir(), "output")))
	defer output.Close()
	stdout := os.Stdout
	os.Stdout = output
	Example()
	os.Stdout = stdout
	assert.Equal(t, "placed\n", string(must(os.ReadFile(output.Name()))))
}
