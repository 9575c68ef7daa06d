package kafka_test

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	patience = 2 * time.Minute // only guards against a hang
	// quietTime is how long a test watches for what must not happen.
	quietTime = 400 * time.Millisecond
)

// A cluster is kfake or real Kafka.
type cluster struct {
	seeds   []string
	options []kgo.Opt // of all its clients
	fake    *kfake.Cluster
	isOld   bool // Kafka 3
}

// quick shortens the client's waits, so that the tests on kfake and Kafka 3 are short. Kafka 4 gets the defaults.
var quick = []kgo.Opt{
	kgo.HeartbeatInterval(100 * time.Millisecond), kgo.MetadataMinAge(20 * time.Millisecond), kgo.FetchMaxWait(100 * time.Millisecond),
	kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }),
}

func fakeCluster(tb testing.TB) *cluster {
	tb.Helper()
	fake, err := kfake.NewCluster(kfake.NumBrokers(3), kfake.BrokerConfigs(map[string]string{"group.consumer.heartbeat.interval.ms": "100"}))
	require.NoError(tb, err)
	tb.Cleanup(fake.Close)
	return &cluster{seeds: fake.ListenAddrs(), options: quick, fake: fake}
}

func realCluster(tb testing.TB) *cluster {
	tb.Helper()
	return &cluster{seeds: []string{serverenv.Kafka.Address(tb)}}
}

func oldCluster(tb testing.TB) *cluster {
	tb.Helper()
	return &cluster{seeds: []string{serverenv.Kafka3.Address(tb)}, options: quick, isOld: true}
}

// onBoth runs a test on kfake and on real Kafka, in its versions 4 and 3.
func onBoth(t *testing.T, test func(t *testing.T, c *cluster)) {
	t.Helper()
	t.Parallel()
	t.Run("kfake", func(t *testing.T) {
		t.Parallel()
		test(t, fakeCluster(t))
	})
	t.Run("kafka", func(t *testing.T) {
		t.Parallel()
		test(t, realCluster(t))
	})
	t.Run("kafka3", func(t *testing.T) {
		t.Parallel()
		test(t, oldCluster(t))
	})
}

func (c *cluster) optionsWith(options []kgo.Opt) []kgo.Opt {
	return slices.Concat([]kgo.Opt{kgo.SeedBrokers(c.seeds...), kgo.DisableClientMetrics()}, c.options, options)
}

func (c *cluster) client(tb testing.TB, options ...kgo.Opt) *kgo.Client {
	tb.Helper()
	client, err := kgo.NewClient(c.optionsWith(options)...)
	require.NoError(tb, err)
	tb.Cleanup(client.Close)
	return client
}

// A topic has a consumer group of its own.
type topic struct {
	tb         testing.TB
	cluster    *cluster
	name       string // also of the group
	partitions int32
	settings   map[string]*string
	admin      *kadm.Client
	log        logBuffer

	mu       sync.Mutex
	producer *kgo.Client
}

// topic creates a topic. settings are pairs of a name and a value.
func (c *cluster) topic(tb testing.TB, partitions int32, settings ...string) *topic {
	tb.Helper()
	name := "test-" + rand.Text()
	o := &topic{tb: tb, cluster: c, name: name, partitions: partitions, settings: map[string]*string{}, admin: kadm.NewClient(c.client(tb))}
	for pair := range slices.Chunk(settings, 2) {
		o.settings[pair[0]] = &pair[1]
	}
	o.create(o.name, partitions, o.settings)
	await(tb, "the group's coordinator", func() bool { // a new broker needs some time for it
		_, err := o.backlog(tb.Context())
		return err == nil
	})
	tb.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		_, _ = o.admin.DeleteTopics(ctx, o.name)
	})
	o.newProducer()
	return o
}

func (o *topic) newProducer() {
	producer := o.cluster.client(o.tb, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DefaultProduceTopic(o.name),
		kgo.MetadataMinAge(20*time.Millisecond), kgo.UnknownTopicRetries(-1))
	o.mu.Lock()
	defer o.mu.Unlock()
	o.producer = producer
}

// create returns when the broker serves the topic.
func (o *topic) create(name string, partitions int32, settings map[string]*string) {
	o.tb.Helper()
	_, err := o.admin.CreateTopic(o.tb.Context(), partitions, 1, settings, name)
	require.NoError(o.tb, err)
	o.awaitDescription(name, nil)
}

func (o *topic) delete(name string) {
	o.tb.Helper()
	_, err := o.admin.DeleteTopic(o.tb.Context(), name)
	require.NoError(o.tb, err)
	o.awaitDescription(name, kerr.UnknownTopicOrPartition)
}

func (o *topic) awaitDescription(name string, want error) {
	o.tb.Helper()
	await(o.tb, "the description of "+name, func() bool {
		described, err := o.admin.DescribeTopicConfigs(o.tb.Context(), name)
		return err == nil && errors.Is(described[0].Err, want)
	})
}

func (o *topic) recreate() {
	o.tb.Helper()
	o.delete(o.name)
	o.create(o.name, o.partitions, o.settings)
	o.newProducer()
}

func (o *topic) send(ctx context.Context, records ...*kgo.Record) error {
	o.mu.Lock()
	producer := o.producer
	o.mu.Unlock()
	return producer.ProduceSync(ctx, records...).FirstErr()
}

func (o *topic) produce(records ...*kgo.Record) {
	o.tb.Helper()
	require.NoError(o.tb, o.send(o.tb.Context(), records...))
}

// record returns a record for partition 0. An empty key is none.
func record(key, value string) *kgo.Record {
	r := &kgo.Record{Value: []byte(value)}
	if key != "" {
		r.Key = []byte(key)
	}
	return r
}

// consumerOptions are those that a source needs.
func consumerOptions(group string, topics ...string) []kgo.Opt {
	return []kgo.Opt{kgo.ConsumerGroup(group), kgo.ConsumeTopics(topics...), kgo.DisableAutoCommit(), kgo.FetchIsolationLevel(kgo.ReadCommitted())}
}

// member returns a client in the topic's group.
func (o *topic) member(options ...kgo.Opt) *kgo.Client {
	o.tb.Helper()
	return o.cluster.client(o.tb, append(consumerOptions(o.name, o.name), options...)...)
}

func (o *topic) sourceOptions() kafka.SourceOptions {
	return kafka.SourceOptions{DropRejected: true, Logger: slog.New(slog.NewTextHandler(&o.log, nil))}
}

func (o *topic) source(options ...kgo.Opt) ack.Source {
	o.tb.Helper()
	return kafka.Source(o.member(options...), o.sourceOptions())
}

// committed returns the group's offset in partition 0, or -1.
func (o *topic) committed() int64 {
	offsets, _ := o.admin.FetchOffsets(o.tb.Context(), o.name)
	if offset, ok := offsets.Lookup(o.name, 0); ok && offset.Err == nil {
		return offset.At
	}
	return -1
}

func (o *topic) awaitCommitted(offset int64) {
	o.tb.Helper()
	await(o.tb, "the commit", func() bool { return o.committed() == offset })
}

// backlog returns the number of offsets that the group has not committed.
func (o *topic) backlog(ctx context.Context) (int, error) { return lagOf(ctx, o.admin, o.name, o.name) }

// lagOf returns the number of a topic's offsets that a group has not committed.
func lagOf(ctx context.Context, admin *kadm.Client, group, topic string) (int, error) {
	ends, err := admin.ListEndOffsets(ctx, topic)
	if err != nil {
		return 0, err
	}
	commits, err := admin.FetchOffsets(ctx, group)
	if err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return 0, err
	}
	left := 0
	ends.Each(func(end kadm.ListedOffset) {
		commit, _ := commits.Lookup(topic, end.Partition)
		left += int(end.Offset - max(commit.At, 0))
	})
	return left, ends.Error()
}

func (o *topic) awaitNoBacklog() {
	o.tb.Helper()
	await(o.tb, "all commits", func() bool {
		left, err := o.backlog(o.tb.Context())
		return err == nil && left == 0
	})
}

// read returns the first n records of a topic.
func (o *topic) read(name string, n int) []*kgo.Record {
	o.tb.Helper()
	ctx, cancel := context.WithTimeout(o.tb.Context(), patience)
	defer cancel()
	client := o.cluster.client(o.tb, kgo.ConsumeTopics(name))
	defer client.Close()
	var records []*kgo.Record
	for len(records) < n {
		fetches := client.PollRecords(ctx, n-len(records))
		require.NoError(o.tb, fetches.Err())
		records = append(records, fetches.Records()...)
	}
	return records
}

func await(tb testing.TB, what string, condition func() bool) {
	tb.Helper()
	for began := time.Now(); !condition(); time.Sleep(20 * time.Millisecond) {
		require.Less(tb, time.Since(began), patience, "waiting for %s", what)
	}
}

func tryReceive(tb testing.TB, s ack.Source, wait time.Duration) (ack.Delivery, error) {
	ctx, cancel := context.WithTimeout(tb.Context(), wait)
	defer cancel()
	return s.Receive(ctx)
}

// receive returns the next delivery, which must have the payload.
func receive(tb testing.TB, s ack.Source, payload string) ack.Delivery {
	tb.Helper()
	d, err := tryReceive(tb, s, patience)
	require.NoError(tb, err)
	require.Equal(tb, payload, string(d.Message().Payload))
	return d
}

func requireNothing(tb testing.TB, s ack.Source) {
	tb.Helper()
	d, err := tryReceive(tb, s, quietTime)
	if err == nil {
		tb.Fatalf("got the delivery %q", d.Message().Payload)
	}
	require.ErrorIs(tb, err, context.DeadlineExceeded)
}

func acknowledge(tb testing.TB, d ack.Delivery) {
	tb.Helper()
	confirmed, err := d.Ack(tb.Context())
	require.NoError(tb, err)
	require.False(tb, confirmed)
}

func flush(tb testing.TB, s ack.Source) {
	tb.Helper()
	require.NoError(tb, s.(ack.BufferedSource).Flush(tb.Context()))
}

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logBuffer) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// A network can cut the connections of its clients.
type network struct {
	mu     sync.Mutex
	isDown bool
	conns  []net.Conn
}

func (n *network) dial(ctx context.Context, kind, address string) (net.Conn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isDown {
		return nil, &net.OpError{Op: "dial", Net: kind, Err: errors.New("the network is down")}
	}
	conn, err := new(net.Dialer).DialContext(ctx, kind, address)
	if err == nil {
		n.conns = append(n.conns, conn)
	}
	return conn, err
}

func (n *network) setDown(isDown bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.isDown = isDown
	for _, conn := range n.conns {
		_ = conn.Close()
	}
	n.conns = nil
}
