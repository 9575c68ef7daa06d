package kafka_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestOffsetIsCommittedOnlyAfterAllBeforeIt(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		o.produce(record("", "a"), record("", "b"), record("", "c"), record("", "d"))
		s := o.source()
		first := receive(t, s, "a")
		second := receive(t, s, "b")
		acknowledge(t, receive(t, s, "c"))
		require.NoError(t, receive(t, s, "d").Reject(t.Context(), "on purpose"))
		acknowledge(t, first)
		o.awaitCommitted(1)
		require.NoError(t, second.Nack(t.Context(), "on purpose", time.Hour))
		flush(t, s)
		assert.EqualValues(t, 1, o.committed())

		for _, payload := range []string{"b", "c", "d"} {
			acknowledge(t, receive(t, s, payload))
		}
		flush(t, s)
		assert.EqualValues(t, 4, o.committed(), "Flush commits")
	})
}

func TestRecordsOfOneKeyComeOneAtATime(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		o.produce(record("x", "x1"), record("x", "x2"), record("y", "y1"), record("x", "x3"), record("", "no key"))
		s := o.source()
		x1 := receive(t, s, "x1")
		acknowledge(t, receive(t, s, "y1"))
		acknowledge(t, receive(t, s, "no key"))
		requireNothing(t, s)

		require.NoError(t, x1.Nack(t.Context(), "on purpose", 0))
		again := receive(t, s, "x1")
		assert.Equal(t, 2, again.Message().ReceiveCount)
		acknowledge(t, x1) // a second answer counts for nothing
		requireNothing(t, s)
		acknowledge(t, again)
		x2 := receive(t, s, "x2")
		assert.NotEqual(t, x1.Message().Key, x2.Message().Key, "a record's key is no id")
		require.NoError(t, x2.Reject(t.Context(), "on purpose"))
		acknowledge(t, receive(t, s, "x3"))
		o.awaitCommitted(5)
	})
}

// A journal is a handler that notes the payloads of each key, which are "key:number".
type journal struct {
	db *memory.Store

	mu      sync.Mutex
	numbers map[string][]int
	count   int
}

func newJournal() *journal { return &journal{db: memory.New(), numbers: map[string][]int{}} }

// consume runs ack.Once until stop is called. before can fail a delivery.
func (j *journal) consume(t *testing.T, s ack.Source, before func(m ack.Message) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		err := ack.Once(ctx, s, j.db, "journal", func(_ context.Context, _ *memory.Tx, m ack.Message) (bool, error) {
			if err := before(m); err != nil {
				return false, err
			}
			key, number, _ := strings.Cut(string(m.Payload), ":")
			j.mu.Lock()
			defer j.mu.Unlock()
			j.numbers[key] = append(j.numbers[key], must(strconv.Atoi(number)))
			j.count++
			return true, nil
		}, ack.Options{Logger: slog.New(slog.DiscardHandler)})
		assert.ErrorIs(t, err, context.Canceled)
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func (j *journal) handled() int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.count
}

// Each partition has a record that fails for as long as members come and go. So it is open during each rebalance, and later ones are settled.
func TestRebalancesWithWorkInFlight(t *testing.T) {
	const partitions, keys, rounds = 12, 36, 4
	for name, protocol := range map[string]kgo.Opt{
		"cooperative":   kgo.Balancers(kgo.CooperativeStickyBalancer()),
		"eager":         kgo.Balancers(kgo.RangeBalancer()),
		"on the server": kgo.ServerSideBalancer(),
		"blocking":      kgo.BlockRebalanceOnPoll(),
	} {
		t.Run(name, func(t *testing.T) {
			onBoth(t, func(t *testing.T, c *cluster) {
				if c.isOld && name != "cooperative" {
					t.Skip("on Kafka 3, only the client's default is worth the time")
				}
				o := c.topic(t, partitions)
				var isHealed atomic.Bool
				failFirstKeys := func(m ack.Message) error {
					key, _, _ := strings.Cut(string(m.Payload), ":")
					if must(strconv.Atoi(key)) < partitions && !isHealed.Load() {
						return errors.New("not yet")
					}
					return nil
				}
				j := newJournal()
				var stops []func()
				for round := range rounds {
					var records []*kgo.Record
					for key := range keys {
						r := record(strconv.Itoa(key), fmt.Sprintf("%d:%d", key, round))
						r.Partition = int32(key % partitions)
						records = append(records, r)
					}
					o.produce(records...)
					var hasWork atomic.Bool
					stops = append(stops, j.consume(t, o.source(protocol, kgo.HeartbeatInterval(200*time.Millisecond)), func(m ack.Message) error {
						hasWork.Store(true)
						return failFirstKeys(m)
					}))
					await(t, "work for the new member", hasWork.Load)
					if round == 2 {
						stops[0]()
					}
					await(t, "the other keys", func() bool { return j.handled() == (round+1)*(keys-partitions) })
				}
				assert.Equal(t, rounds*keys, must(o.backlog(t.Context())), "nothing is committed")

				isHealed.Store(true)
				o.awaitNoBacklog()
				require.Len(t, j.numbers, keys)
				for key, numbers := range j.numbers {
					assert.Equal(t, []int{0, 1, 2, 3}, numbers, "key %s", key)
				}
			})
		})
	}
}

func TestRevokedPartitionIsLeftToItsNewOwner(t *testing.T) {
	t.Parallel()
	o := fakeCluster(t).topic(t, 2)
	for partition := range int32(2) {
		o.produce(&kgo.Record{Partition: partition, Key: []byte("key")}, &kgo.Record{Partition: partition, Key: []byte("key")})
	}
	old := o.source()
	inFlight := map[string]ack.Delivery{}
	for range 2 {
		d := receive(t, old, "")
		inFlight[d.Message().ID] = d
	}
	other := o.source()
	moved := receive(t, other, "")
	acknowledge(t, moved)
	acknowledge(t, receive(t, other, ""))
	await(t, "the new owner's commit", func() bool { return must(o.backlog(t.Context())) == 2 })

	acknowledge(t, inFlight[moved.Message().ID])
	time.Sleep(quietTime)
	requireNothing(t, old)
	flush(t, old)
	assert.Equal(t, 2, must(o.backlog(t.Context())), "the old owner has not undone that commit")
}

// The tests of memory don't run in parallel with others.
func heapInUse() int {
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

func TestWaitingRecordDoesNotFillMemory(t *testing.T) {
	const count, size = 600, 64 << 10 // 37 MiB
	for name, keyOf := range map[string]func(int) string{"its own key": func(int) string { return "stuck" }, "other keys": strconv.Itoa} {
		t.Run(name, func(t *testing.T) {
			o := fakeCluster(t).topic(t, 2)
			records := []*kgo.Record{record("stuck", "first")}
			for i := range count {
				records = append(records, &kgo.Record{Key: []byte(keyOf(i)), Value: []byte(strings.Repeat(rand.Text(), size/26))})
			}
			o.produce(records...)
			before := heapInUse()
			client := o.member()
			s := kafka.Source(client, o.sourceOptions())
			first := receive(t, s, "first")
			open := []ack.Delivery{first}
			if name == "other keys" {
				for i := range count {
					d := must(tryReceive(t, s, patience))
					if i%15 == 0 { // one of each fetch
						open = append(open, d)
					} else {
						acknowledge(t, d)
					}
				}
			} else {
				await(t, "the pause", func() bool {
					requireNothing(t, s)
					return len(client.PauseFetchPartitions(nil)) > 0 || t.Failed()
				})
			}
			o.produce(&kgo.Record{Partition: 1, Value: []byte("elsewhere")})
			acknowledge(t, receive(t, s, "elsewhere"))
			requireNothing(t, s)
			assert.Less(t, heapInUse()-before, count*size*2/3)
			runtime.KeepAlive(records)
			o.awaitCommitted(0)

			for _, d := range open {
				acknowledge(t, d)
			}
			if name != "other keys" {
				for range count {
					acknowledge(t, must(tryReceive(t, s, patience)))
				}
			}
			o.awaitCommitted(count + 1)
		})
	}
}

func TestTransactionsLeaveGaps(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		producer := c.client(t, kgo.TransactionalID(o.name), kgo.DefaultProduceTopic(o.name))
		for _, value := range []string{"a", "aborted", "b"} { // at the offsets 0, 2 and 4, each with a marker after it
			require.NoError(t, producer.BeginTransaction())
			require.NoError(t, producer.ProduceSync(t.Context(), record("key", value)).FirstErr())
			require.NoError(t, producer.EndTransaction(t.Context(), value != "aborted"))
		}
		s := o.source()
		acknowledge(t, receive(t, s, "a"))
		last := receive(t, s, "b")
		o.awaitCommitted(4)
		acknowledge(t, last)
		await(t, "the commit", func() bool { return o.committed() >= 5 })
		flush(t, s)

		s = o.source(kgo.KeepControlRecords())
		await(t, "the commit of the last marker", func() bool {
			requireNothing(t, s)
			return o.committed() == 6
		})
		assert.Empty(t, o.log.String())
	})
}

func TestCompactedTopicWithTombstone(t *testing.T) {
	t.Parallel()
	o := realCluster(t).topic(t, 1, "cleanup.policy", "compact", "segment.ms", "1", "min.cleanable.dirty.ratio", "0")
	o.produce(record("x", "kept"), record("y", "old"), record("y", "older"), &kgo.Record{Key: []byte("y")})
	await(t, "compaction", func() bool {
		o.produce(record("z", "begins a segment"))
		return o.read(o.name, 2)[1].Offset == 3
	})
	options := o.sourceOptions()
	options.Payload = func(r *kgo.Record) []byte { return fmt.Appendf(nil, "%s deleted: %t", r.Key, r.Value == nil) }
	s := kafka.Source(o.member(), options)
	acknowledge(t, receive(t, s, "x deleted: false"))
	tombstone := receive(t, s, "y deleted: true")
	o.awaitCommitted(3)
	require.NoError(t, tombstone.Reject(t.Context(), "on purpose"))
	assert.Nil(t, tombstone.(ack.EnvelopeDelivery).Envelope().Body)
	assert.Empty(t, o.log.String())
}

func TestRetentionRemovesUnreadRecords(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		o.produce(record("", "before the group"), record("", "a"))
		o.deleteBefore(1)
		s := o.source()
		acknowledge(t, receive(t, s, "a"))
		flush(t, s)
		assert.Empty(t, o.log.String())
		o.produce(record("", "gone"), record("", "gone"), record("", "b"))
		o.deleteBefore(4)

		strict := o.source(kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
		_, err := tryReceive(t, strict, patience)
		assert.ErrorIs(t, err, countersign.ErrClosed)
		assert.ErrorIs(t, err, kerr.OffsetOutOfRange)
		flush(t, strict)

		acknowledge(t, receive(t, s, "b"))
		assert.Regexp(t, `level=ERROR .*deleted records before they were read.*/0/2 .*2 offsets`, o.log.String())
		o.awaitCommitted(5)
	})
}

func TestTopicIsCreatedAgainUnderAClient(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		j := newJournal()
		j.consume(t, o.source(), func(m ack.Message) error {
			if string(m.Payload) == "stuck:0" {
				return errors.New("on purpose")
			}
			return nil
		})
		o.produce(record("a", "a:0"), record("stuck", "stuck:0"), record("a", "a:1"))
		await(t, "the old records", func() bool { return j.handled() == 2 })
		if c.isOld { // its commits don't name the topic's id, so a late one would count for the new topic
			o.awaitCommitted(1)
		}
		o.recreate()
		// The same payload at the same position, and a key that was waiting.
		o.produce(record("a", "a:0"), record("stuck", "stuck:1"))
		o.awaitCommitted(2)
		await(t, "the new records", func() bool { return j.handled() == 4 })
		assert.Equal(t, map[string][]int{"a": {0, 1, 0}, "stuck": {1}}, j.numbers)
	})
}

func TestMissingTopicIsReportedAndAwaited(t *testing.T) {
	t.Parallel()
	o := fakeCluster(t).topic(t, 1)
	o.delete(o.name)
	s := o.source(kgo.MetadataMaxAge(time.Second))
	await(t, "the warning", func() bool {
		requireNothing(t, s)
		flush(t, s)
		return strings.Contains(o.log.String(), o.name+" does not exist")
	})
	o.create(o.name, 1, nil)
	o.produce(record("", "a"))
	receive(t, s, "a")
}

func TestBrokersThatAreAwayAreReported(t *testing.T) {
	t.Parallel()
	for name, wasConnected := range map[string]bool{"from the start": false, "while idle": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := fakeCluster(t).topic(t, 1)
			n := &network{isDown: !wasConnected}
			options := o.sourceOptions()
			s := kafka.Source(o.member(kgo.Dialer(n.dial)), options)
			if wasConnected {
				o.produce(record("", "before"))
				acknowledge(t, receive(t, s, "before"))
				o.awaitCommitted(1)
				n.setDown(true)
			}
			await(t, "the warning", func() bool {
				requireNothing(t, s)
				return strings.Contains(o.log.String(), "no broker answers")
			})
			n.setDown(false)
			o.produce(record("", "after"))
			receive(t, s, "after")
		})
	}
}

func TestOpenRecordOutlastsARewind(t *testing.T) {
	t.Parallel()
	o := fakeCluster(t).topic(t, 1)
	o.produce(record("", "open"), record("", "a"), record("", "b"))
	client := o.member()
	s := kafka.Source(client, o.sourceOptions())
	receive(t, s, "open")
	acknowledge(t, receive(t, s, "a"))
	acknowledge(t, receive(t, s, "b"))
	// The client does that if a broker has lost the end of its log.
	client.SetOffsets(map[string]map[int32]kgo.EpochOffset{o.name: {0: {Epoch: -1, Offset: 2}}})
	open := receive(t, s, "open")
	acknowledge(t, receive(t, s, "b"))
	o.awaitCommitted(0)
	acknowledge(t, open)
	o.awaitCommitted(3)
}

func TestFailedCommitIsRepeated(t *testing.T) {
	t.Parallel()
	c := fakeCluster(t)
	o := c.topic(t, 1)
	o.produce(record("", "a"))
	s := o.source()
	d := receive(t, s, "a")
	o.awaitCommitted(0)
	c.fake.ControlKey(kmsg.OffsetCommit.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		request := r.(*kmsg.OffsetCommitRequest)
		response := request.ResponseKind().(*kmsg.OffsetCommitResponse)
		response.Topics = []kmsg.OffsetCommitResponseTopic{{
			Topic: o.name, TopicID: request.Topics[0].TopicID,
			Partitions: []kmsg.OffsetCommitResponseTopicPartition{{ErrorCode: kerr.GroupAuthorizationFailed.Code}},
		}}
		return response, nil, true
	})
	acknowledge(t, d)
	o.awaitCommitted(1)
	assert.Contains(t, o.log.String(), "GROUP_AUTHORIZATION_FAILED")
}

func TestMessageOfARecord(t *testing.T) {
	t.Parallel()
	o := fakeCluster(t).topic(t, 1)
	at := time.UnixMilli(1_767_225_600_123)
	o.produce(
		&kgo.Record{Value: []byte("a"), Timestamp: at, Headers: []kgo.RecordHeader{{Key: "order", Value: []byte("42")}, {Key: "Traceparent", Value: []byte("trace")}}},
		&kgo.Record{Key: []byte("tombstone"), Timestamp: at})
	options := o.sourceOptions()
	options.DropRejected = false
	options.Key = func(r *kgo.Record) string {
		if len(r.Headers) == 0 {
			return ""
		}
		return string(r.Headers[0].Value)
	}
	s := kafka.Source(o.member(), options)
	d := receive(t, s, "a")
	assert.Equal(t, ack.Message{ID: o.name + "/0/0", Key: "42", Payload: []byte("a"), ReceiveCount: 1, PublishedAt: at, Traceparent: "trace"}, d.Message())
	position := o.name + "/0/1"
	assert.Equal(t, ack.Message{ID: position, Key: position, IDIsPosition: true, ReceiveCount: 1, PublishedAt: at}, receive(t, s, "").Message())

	d.Message().Payload[0] = 'x' // as a careless handler does
	require.NoError(t, d.Nack(t.Context(), "on purpose", 0))
	receive(t, s, "a")
}

func TestClientServesOneSourceAtATime(t *testing.T) {
	for name, options := range map[string][]kgo.Opt{"names": nil, "regex": {kgo.ConsumeRegex()}} {
		t.Run(name, func(t *testing.T) {
			onBoth(t, func(t *testing.T, c *cluster) {
				o := c.topic(t, 1)
				o.produce(record("", "a"))
				client := o.member(options...)
				first := kafka.Source(client, o.sourceOptions())
				second := kafka.Source(client, o.sourceOptions())
				receive(t, first, "a")
				_, err := tryReceive(t, second, patience)
				assert.ErrorIs(t, err, countersign.ErrMalformed)
				assert.ErrorContains(t, err, "another source")
				flush(t, second) // it has no say

				flush(t, first)
				acknowledge(t, receive(t, second, "a"))
				o.awaitCommitted(1)
			})
		})
	}
}

func TestUnsafeSettingsAreRefused(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		o.produce(record("", "a"))
		groups := 0
		safeWith := func(options ...kgo.Opt) []kgo.Opt {
			groups++
			return slices.Concat(consumerOptions(fmt.Sprint(o.name, groups), o.name), options)
		}
		for _, test := range []struct {
			setting string
			options []kgo.Opt
		}{
			{"kgo.ConsumerGroup", []kgo.Opt{kgo.ConsumeTopics(o.name)}},
			{"kgo.DisableAutoCommit", []kgo.Opt{kgo.ConsumerGroup(o.name), kgo.ConsumeTopics(o.name)}},
			{"kgo.ConsumeTopics", consumerOptions(o.name)},
			{"kgo.FetchIsolationLevel", safeWith(kgo.FetchIsolationLevel(kgo.ReadUncommitted()))},
			{"kgo.ConsumeStartOffset", safeWith(kgo.ConsumeStartOffset(kgo.NewOffset().AtEnd().Relative(-5)))},
			{"kgo.ConsumeStartOffset", safeWith(kgo.ConsumeStartOffset(kgo.LookbackOffset(time.Hour)))},
			{"kgo.ConsumeResetOffset", safeWith(kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))},
		} {
			client := c.client(t, test.options...)
			_, err := tryReceive(t, kafka.Source(client, kafka.SourceOptions{}), patience)
			assert.ErrorIs(t, err, countersign.ErrMalformed, test.setting)
			assert.ErrorContains(t, err, test.setting)
			client.Close()
		}
		assert.EqualValues(t, -1, o.committed())
		receive(t, o.source(kgo.ConsumeStartOffset(kgo.NewOffset().AfterMilli(1))), "a")
		assert.Nil(t, kafka.Source(nil, kafka.SourceOptions{}))
	})
}
