package pull_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/pull"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The modules of SQS and Pub/Sub test the source on models of their brokers. These tests are about its requests.

const lease = 30 * time.Second

// A backlog is a broker that never runs out of messages, and repeats none.
type backlog struct {
	group     string // of all messages; then there is only one batch
	roundTrip time.Duration

	mu           sync.Mutex
	random       *rand.Rand
	fetched      int
	acknowledged int
	requests     int
	leases       []string // the calls of SetLease
}

func newBacklog(roundTrip time.Duration) *backlog {
	return &backlog{roundTrip: roundTrip, random: rand.New(rand.NewPCG(1, 2))}
}

// sleep waits for half of mean at least, and for one and a half of it at most.
func (b *backlog) sleep(mean time.Duration) {
	b.mu.Lock()
	d := time.Duration((0.5 + b.random.Float64()) * float64(mean))
	b.mu.Unlock()
	time.Sleep(d)
}

func (b *backlog) fetch(_ context.Context, size int) (pull.Batch, error) {
	b.sleep(b.roundTrip)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.requests++
	batch := pull.Batch{Lease: lease}
	if b.group != "" && b.fetched > 0 {
		return batch, nil
	}
	for range size {
		id := fmt.Sprint(b.fetched)
		b.fetched++
		batch.Messages = append(batch.Messages, pull.Message{Message: ack.Message{ID: id, Key: id}, Handle: id, Group: b.group})
	}
	return batch, nil
}

func (b *backlog) acknowledge(_ context.Context, handles []string) []error {
	b.sleep(b.roundTrip)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.requests++
	b.acknowledged += len(handles)
	return make([]error, len(handles))
}

func (b *backlog) setLease(_ context.Context, handles []string, seconds int32) []error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.leases = append(b.leases, fmt.Sprint(handles, seconds))
	return make([]error, len(handles))
}

func (b *backlog) broker(batchSize int) pull.Broker {
	return pull.Broker{
		Fetch: b.fetch, Acknowledge: b.acknowledge, SetLease: b.setLease,
		FetchSize: func() int { return batchSize }, DeliveryLimit: func() int { return 0 },
		Confirms: true, AcknowledgeSize: batchSize, MaxLease: time.Hour, StopGrace: time.Second,
	}
}

// loop is what a user would write: workers that fetch a batch, handle it side by side, and acknowledge it.
func (b *backlog) loop(batchSize int, handler, duration time.Duration) {
	var workers sync.WaitGroup
	for left := ack.DefaultConcurrency; left > 0; left -= batchSize {
		workers.Go(func() {
			for began := time.Now(); time.Since(began) < duration; {
				batch, _ := b.fetch(context.Background(), min(left, batchSize))
				var handlers sync.WaitGroup
				for range batch.Messages {
					handlers.Go(func() { b.sleep(handler) })
				}
				handlers.Wait()
				b.acknowledge(context.Background(), make([]string, len(batch.Messages)))
			}
		})
	}
	workers.Wait()
}

// A server on loopback hides what round trips cost. This counts messages in virtual time.
func TestSourceKeepsUpWithALoopOverANetwork(t *testing.T) {
	for _, c := range []struct {
		fetchSize, batchSize int
		roundTrip, handler   time.Duration
	}{
		{10, 10, 20 * time.Millisecond, 2 * time.Millisecond},
		{10, 10, 2 * time.Millisecond, 2 * time.Millisecond},
		{10, 10, 10 * time.Millisecond, 100 * time.Millisecond},
		{100, 32, 20 * time.Millisecond, 2 * time.Millisecond},
		{100, 32, 2 * time.Millisecond, 2 * time.Millisecond},
		{100, 32, 10 * time.Millisecond, 100 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			duration := 50 * (2*c.roundTrip + c.handler)
			plain := newBacklog(c.roundTrip)
			plain.loop(c.batchSize, c.handler, duration)

			b := newBacklog(c.roundTrip)
			broker := b.broker(c.batchSize)
			broker.FetchSize = func() int { return c.fetchSize }
			consumer := pulltest.Consume(t, pull.New(broker), ack.Options{}, func(context.Context, ack.Message) error {
				b.sleep(c.handler)
				return nil
			})
			time.Sleep(duration)
			consumer.Stop()

			ratio := float64(b.acknowledged) / float64(plain.acknowledged)
			t.Logf("%+v: %.2f of the loop's messages, %.1f for each request", c, ratio, float64(b.acknowledged)/float64(b.requests))
			assert.Greater(t, ratio, 0.8, "%+v", c)
		})
	}
}

func TestSourceFetchesOnlyWhatItsConsumerHasRoomFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBacklog(time.Millisecond)
		consumer := pulltest.Consume(t, pull.New(b.broker(10)), ack.Options{Concurrency: 25}, func(ctx context.Context, _ ack.Message) error {
			<-ctx.Done()
			return nil
		})
		time.Sleep(time.Second)
		consumer.Stop()
		assert.Equal(t, 25, b.fetched)
		assert.Equal(t, 25, b.acknowledged)
	})
}

func TestIdleFetchesLeaveRoomForAcknowledgments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const total = 2000
		b := newBacklog(10 * time.Millisecond)
		streams := make(chan struct{}, 100) // of one connection
		var asked atomic.Int64
		broker := b.broker(1)
		broker.Fetch = func(ctx context.Context, size int) (pull.Batch, error) {
			streams <- struct{}{}
			defer func() { <-streams }()
			if asked.Add(1) > total {
				<-ctx.Done()
				return pull.Batch{}, nil
			}
			return b.fetch(ctx, size)
		}
		broker.Acknowledge = func(ctx context.Context, handles []string) []error {
			streams <- struct{}{}
			defer func() { <-streams }()
			return b.acknowledge(ctx, handles)
		}
		pulltest.Consume(t, pull.New(broker), ack.Options{Concurrency: 1000}, func(context.Context, ack.Message) error {
			time.Sleep(50 * time.Millisecond)
			return nil
		})
		time.Sleep(5 * time.Second)
		b.mu.Lock()
		defer b.mu.Unlock()
		assert.Equal(t, total, b.acknowledged)
	})
}

func TestStopGivesBackTheRestOfAGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBacklog(time.Millisecond)
		b.group = "group"
		consumer := pulltest.Consume(t, pull.New(b.broker(3)), ack.Options{}, func(ctx context.Context, _ ack.Message) error {
			<-ctx.Done()
			time.Sleep(2 * time.Second) // until after StopFetching
			return nil
		})
		time.Sleep(time.Second)
		consumer.Stop()
		assert.Equal(t, []string{"0"}, consumer.Handled())
		assert.Equal(t, []string{"[1 2] 0"}, b.leases)
	})
}

func TestGroupIsExtendedAndGivenBackAsAWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBacklog(time.Millisecond)
		b.group = "group"
		consumer := pulltest.Consume(t, pull.New(b.broker(3)), ack.Options{}, func(context.Context, ack.Message) error {
			time.Sleep(lease / 2)
			return errors.New("on purpose")
		})
		time.Sleep(lease)
		consumer.Stop()
		assert.Equal(t, []string{"[0 1 2] 30", "[0 1 2] 1"}, b.leases)
	})
}

func TestMessageThatHasRunOutWhileWaitingIsLeftToTheBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := pull.New(newBacklog(time.Second).broker(10))
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		_, err := source.Receive(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		time.Sleep(2 * lease)
		assert.Equal(t, "1", pulltest.Receive(t, source).Message().ID)
	})
}

func TestExtensionAfterAnAnswerDoesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBacklog(time.Millisecond)
		d := pulltest.Receive(t, pull.New(b.broker(10)))
		require.NoError(t, d.Nack(t.Context(), "on purpose", 1500*time.Millisecond))
		require.NoError(t, d.Extend(t.Context()))
		assert.Equal(t, []string{"[0] 2"}, b.leases)
	})
}

func TestSilentRequestHoldsUpNoOtherAcknowledgment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBacklog(time.Millisecond)
		broker := b.broker(10)
		broker.Acknowledge = func(ctx context.Context, handles []string) []error {
			if handles[0] == "0" {
				<-ctx.Done()
			}
			return []error{ctx.Err()}
		}
		source := pull.New(broker)
		silent := pulltest.Receive(t, source)
		other := pulltest.Receive(t, source)
		failure := make(chan error)
		go func() {
			_, err := silent.Ack(t.Context())
			failure <- err
		}()
		time.Sleep(time.Second)
		began := time.Now()
		confirmed, err := other.Ack(t.Context())
		require.NoError(t, err)
		assert.True(t, confirmed)
		assert.Less(t, time.Since(began), time.Second)
		assert.ErrorIs(t, <-failure, context.DeadlineExceeded)
	})
}

func TestBrokerThatNeverWaitsCausesNoBusyLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBacklog(time.Microsecond)
		b.group = "group"
		consumer := pulltest.Consume(t, pull.New(b.broker(1)), ack.Options{}, nil)
		time.Sleep(time.Second)
		consumer.Stop()
		assert.Less(t, b.requests, 30)
	})
}

func TestFlushNamesLastDeliveriesThatHadNoTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broker := newBacklog(time.Millisecond).broker(10)
		broker.Fetch = func(context.Context, int) (pull.Batch, error) {
			return pull.Batch{Lease: lease, Messages: []pull.Message{
				{Message: ack.Message{ID: "first", LastDelivery: true}, Group: "group"},
				{Message: ack.Message{ID: "second", LastDelivery: true}, Group: "group"},
			}}, nil
		}
		source := pull.New(broker)
		_, err := pulltest.Receive(t, source).Ack(t.Context())
		require.NoError(t, err)
		assert.ErrorContains(t, source.Flush(t.Context()), "second")
	})
}
