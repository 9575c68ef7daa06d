package kafka_test

import (
	"context"
	"errors"
	"hash/crc32"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/brokertest"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/relay"
	"github.com/twmb/franz-go/pkg/kgo"
)

// A lateSource makes its client at the first Receive. A client joins its group at once, and would keep the partition
// from the source that a case uses.
type lateSource struct {
	make func() ack.Source

	mu     sync.Mutex
	source ack.Source
}

func (*lateSource) Confirms() bool { return false }

func (l *lateSource) Receive(ctx context.Context) (ack.Delivery, error) {
	l.mu.Lock()
	if l.source == nil {
		l.source = l.make()
	}
	l.mu.Unlock()
	return l.source.Receive(ctx)
}

func (l *lateSource) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.source.(ack.ReplaySource).DecodeLetter(e) // a letter comes after a Receive
}

func (l *lateSource) made() (ack.BufferedSource, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	source, ok := l.source.(ack.BufferedSource)
	return source, ok
}

func (l *lateSource) StopFetching(ctx context.Context) ([]ack.Delivery, error) {
	if source, ok := l.made(); ok {
		return source.StopFetching(ctx)
	}
	return nil, nil
}

func (l *lateSource) Flush(ctx context.Context) error {
	if source, ok := l.made(); ok {
		return source.Flush(ctx)
	}
	return nil
}

func (o *topic) publish(ctx context.Context, key string, payload []byte, headers ...kgo.RecordHeader) error {
	return o.send(ctx, &kgo.Record{
		Partition: int32(crc32.ChecksumIEEE([]byte(key))>>1) % o.partitions, Key: []byte(key), Value: payload,
		Headers: append(headers, kgo.RecordHeader{Key: kafka.HeaderID, Value: []byte(key)}),
	})
}

func toTopic(name string) kafka.Options {
	return kafka.Options{Topic: func(relay.Publication) string { return name }}
}

const maxBytes = 8000

func (o *topic) queue() brokertest.Queue {
	var wires network
	var mu sync.Mutex
	var clients []*kgo.Client
	isClosed := false
	// The cleanup of the clients must come after that of the sources, so it is registered here.
	closeAll := func(context.Context) error {
		mu.Lock()
		defer mu.Unlock()
		isClosed = true
		for _, client := range clients {
			client.Close()
		}
		return nil
	}
	o.tb.Cleanup(func() { _ = closeAll(context.Background()) })
	newClient := func(options ...kgo.Opt) *kgo.Client {
		mu.Lock()
		defer mu.Unlock()
		client := must(kgo.NewClient(o.cluster.optionsWith(append(options, kgo.Dialer(wires.dial)))...))
		clients = append(clients, client)
		if isClosed {
			client.Close()
		}
		return client
	}
	return brokertest.Queue{
		Publish: func(ctx context.Context, key string, payload []byte) error { return o.publish(ctx, key, payload) },
		PublishWithVersion: func(ctx context.Context, key string, payload []byte, version uint32) error {
			return o.publish(ctx, key, payload, kgo.RecordHeader{Key: kafka.HeaderSchemaVersion, Value: []byte(strconv.Itoa(int(version)))})
		},
		PublishWithHeaders: func(ctx context.Context, key string, payload []byte, headers map[string]string) error {
			var list []kgo.RecordHeader
			for name, value := range headers {
				list = append(list, kgo.RecordHeader{Key: name, Value: []byte(value)})
			}
			return o.publish(ctx, key, payload, list...)
		},
		Subject:           o.name,
		PublishWithoutKey: func(ctx context.Context, payload []byte) error { return o.send(ctx, &kgo.Record{Value: payload}) },
		Source: func() ack.Source {
			return &lateSource{make: func() ack.Source {
				return kafka.Source(newClient(consumerOptions(o.name, o.name)...), o.sourceOptions())
			}}
		},
		SourceWithoutDeadLetters: func() ack.Source {
			return &lateSource{make: func() ack.Source {
				return kafka.Source(newClient(consumerOptions(o.name, o.name)...), kafka.SourceOptions{Logger: o.sourceOptions().Logger})
			}}
		},
		Recreate: func(context.Context) error {
			o.recreate()
			return nil
		},
		Restart: func(_ context.Context, whileDown func()) error {
			wires.setDown(true)
			defer wires.setDown(false)
			whileDown()
			return nil
		},
		Close:             closeAll,
		Backlog:           o.backlog,
		Publisher:         func() relay.Publisher { return kafka.New(newClient(), toTopic(o.name)) },
		UnroutedPublisher: func() relay.Publisher { return kafka.New(newClient(), toTopic(o.name+".missing")) },
		MaxBytes:          maxBytes,
	}
}

func TestSuite(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		h := brokertest.Harness{Broker: "Kafka, one node", Client: "franz-go with its default times", Parallel: true, Idle: 6 * time.Second}
		if c.fake != nil {
			h = brokertest.Harness{Broker: "kfake", Client: "franz-go with short times", Parallel: true}
		}
		if c.isOld {
			h = brokertest.Harness{Broker: "Kafka 3, one node", Client: "franz-go with short times", Parallel: true}
		}
		h.OrdersKeys = true
		h.DescribesMessages = true
		h.New = func(t *testing.T) brokertest.Queue {
			return c.topic(t, 1, "max.message.bytes", strconv.Itoa(maxBytes)).queue()
		}
		brokertest.Run(t, h)
	})
}

func BenchmarkOnce(b *testing.B)    { brokerrun.CompareWithLoop(b, realCluster(b).newContest) }
func BenchmarkOnceAll(b *testing.B) { brokerrun.CompareBatches(b, realCluster(b).newContest) }

func (c *cluster) newContest(b *testing.B) brokerrun.Contest {
	o := c.topic(b, 6)
	return brokerrun.Contest{
		Publish: func(ctx context.Context, key string, payload []byte) error { return o.publish(ctx, key, payload) },
		Source: func() ack.Source {
			return kafka.Source(o.member(), kafka.SourceOptions{Logger: slog.Default()})
		},
		Loop: o.plainLoop,
	}
}

// plainLoop handles the records of each poll with a pool of workers, and then marks them for the client's background commit.
func (o *topic) plainLoop(ctx context.Context, handle func(ctx context.Context, key string, payload []byte) error) error {
	client := o.cluster.client(o.tb, kgo.ConsumerGroup(o.name), kgo.ConsumeTopics(o.name), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.AutoCommitMarks(), kgo.AutoCommitInterval(100*time.Millisecond))
	defer client.Close()
	for ctx.Err() == nil {
		records := client.PollFetches(ctx).Records()
		var next atomic.Int64
		failures := make([]error, brokerrun.InFlight)
		var workers sync.WaitGroup
		for worker := range failures {
			workers.Go(func() {
				for i := next.Add(1) - 1; i < int64(len(records)) && failures[worker] == nil; i = next.Add(1) - 1 {
					failures[worker] = handle(ctx, string(records[i].Key), records[i].Value)
				}
			})
		}
		workers.Wait()
		if err := errors.Join(failures...); err != nil {
			return err
		}
		client.MarkCommitRecords(records...)
	}
	return ctx.Err()
}
