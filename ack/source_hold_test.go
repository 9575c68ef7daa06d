package ack_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A timedSource hands out the deliveries of its channel, which are not the last ones.
type timedSource struct {
	oneShotBroker
	limit int
}

func newTimedSource(limit int) timedSource { return timedSource{make(oneShotBroker, 100), limit} }

func (s timedSource) DeliveryLimit() int { return s.limit }

func (s timedSource) send(key string) *timedDelivery {
	d := newTimedDelivery(key)
	s.oneShotBroker <- d
	return d
}

func newTimedDelivery(key string) *timedDelivery {
	m := message(key, "")
	m.Deadline = time.Now().Add(timedAckWait)
	return &timedDelivery{message: m, deadline: m.Deadline}
}

// A consumer is ack.Once or a gate.
type consumer func(ctx context.Context, s ack.Source, db *outageStore, o ack.Options, handle func(ack.Message) error) error

func runOnce(ctx context.Context, s ack.Source, db *outageStore, o ack.Options, handle func(ack.Message) error) error {
	return ack.Once(ctx, s, db, "h", func(_ context.Context, _ *memory.Tx, m ack.Message) (int, error) { return 0, handle(m) }, o)
}

func runGate(ctx context.Context, s ack.Source, db *outageStore, o ack.Options, handle func(ack.Message) error) error {
	contract := payments()
	contract.Lease.Length = 10 * time.Minute
	g, err := ack.NewGate(db, contract, o)
	if err != nil {
		return err
	}
	return g.Run(ctx, s, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
		return ack.Evidence{ID: "charge"}, ack.NotDone(handle(a.Message))
	})
}

func onBothConsumers(t *testing.T, test func(t *testing.T, run consumer)) {
	t.Helper()
	for name, run := range map[string]consumer{"once": runOnce, "gate": runGate} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, run) }) })
	}
}

// startConsumer runs a consumer until stop is called, or the test ends.
func startConsumer(t *testing.T, run func(ctx context.Context) error) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.ErrorIs(t, run(ctx), context.Canceled) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

var quiet = slog.New(slog.DiscardHandler)

func succeed(ack.Message) error { return nil }

func sleepFor(d time.Duration) func(ack.Message) error {
	return func(ack.Message) error {
		time.Sleep(d)
		return nil
	}
}

func newOutage() *outageStore {
	db := &outageStore{Store: memory.New()}
	db.down.Store(true)
	return db
}

func TestSlowHandlerKeepsItsDelivery(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		s := newTimedSource(ack.UnknownLimit)
		startConsumer(t, func(ctx context.Context) error {
			return run(ctx, s, &outageStore{Store: memory.New()}, ack.Options{}, sleepFor(5*time.Minute))
		})
		d := s.send("a")
		time.Sleep(time.Hour)
		assert.Equal(t, []string{"ack"}, d.told())
	})
}

func TestOnceExtendsUpToItsLimit(t *testing.T) {
	for takes, want := range map[time.Duration][]string{time.Minute: {"ack"}, 2 * time.Minute: {"expired", "ack"}} {
		synctest.Test(t, func(t *testing.T) {
			s := newTimedSource(0)
			startConsumer(t, func(ctx context.Context) error {
				return runOnce(ctx, s, &outageStore{Store: memory.New()}, ack.Options{MaxExtension: time.Minute, Logger: quiet}, sleepFor(takes))
			})
			d := s.send("a")
			time.Sleep(time.Hour)
			assert.Equal(t, want, d.told())
		})
	}
}

// renewalCounter is a queue that counts the renewals of leases.
type renewalCounter struct {
	*memory.Store
	renewals atomic.Int64
}

func (q *renewalCounter) RenewLease(ctx context.Context, req occurrence.RenewLease) (occurrence.Settled, error) {
	q.renewals.Add(1)
	return q.Store.RenewLease(ctx, req)
}

// ClaimOccurrences reports leases as a store does whose clock is a day behind.
func (q *renewalCounter) ClaimOccurrences(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	claimed, err := q.Store.ClaimOccurrences(ctx, req)
	for i := range claimed {
		claimed[i].LeaseUntil = claimed[i].LeaseUntil.Add(-day)
	}
	return claimed, err
}

func TestJobIsExtendedByTheLengthOfItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := &renewalCounter{Store: memory.New()}
		require.NoError(t, q.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error { return tx.Record(ctx, "charge", "a", 1) }))
		startConsumer(t, func(ctx context.Context) error {
			return runOnce(ctx, ack.Jobs(q, countersign.DefaultScope()), &outageStore{Store: memory.New()}, ack.Options{}, sleepFor(130*time.Second))
		})
		time.Sleep(time.Hour)
		assert.EqualValues(t, 6, q.renewals.Load())
	})
}

// A slowExtension takes a second.
type slowExtension struct {
	*timedDelivery
	began chan struct{}
}

func (d slowExtension) Extend(context.Context) error {
	close(d.began)
	time.Sleep(time.Second)
	return d.note("extend")
}

func TestNoExtensionOvertakesTheAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTimedSource(0)
		d := slowExtension{newTimedDelivery("a"), make(chan struct{})}
		s.oneShotBroker <- d
		startConsumer(t, func(ctx context.Context) error {
			return runOnce(ctx, s, &outageStore{Store: memory.New()}, ack.Options{Logger: quiet}, func(ack.Message) error {
				<-d.began
				return errors.New("not now")
			})
		})
		time.Sleep(time.Hour)
		assert.Equal(t, []string{"extend", "nack"}, d.told())
	})
}

func TestOutageUsesUpNoDeliveries(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		s := newTimedSource(ack.UnknownLimit)
		db := newOutage()
		startConsumer(t, func(ctx context.Context) error {
			return run(ctx, s, db, ack.Options{Concurrency: 2, Logger: quiet}, succeed)
		})
		held := []*timedDelivery{s.send("a"), s.send("b")}
		s.send("c")
		time.Sleep(30 * time.Minute)
		assert.Len(t, s.oneShotBroker, 1, "the third message stays at the broker")
		db.down.Store(false)
		time.Sleep(10 * time.Second)
		for _, d := range held {
			assert.Equal(t, []string{"ack"}, d.told())
		}
		assert.Empty(t, s.oneShotBroker)
	})
}

func TestDeliveryIsGivenBackDuringAnOutage(t *testing.T) {
	for name, test := range map[string]struct {
		limit int
		wait  func(stop func())
	}{
		"without a limit": {0, func(func()) {}},
		"at a stop":       {5, func(stop func()) { stop() }},
		"after an hour":   {5, func(func()) { time.Sleep(ack.DefaultMaxExtension + time.Minute) }},
	} {
		t.Run(name, func(t *testing.T) {
			onBothConsumers(t, func(t *testing.T, run consumer) {
				s := newTimedSource(test.limit)
				stop := startConsumer(t, func(ctx context.Context) error { return run(ctx, s, newOutage(), ack.Options{Logger: quiet}, succeed) })
				d := s.send("a")
				synctest.Wait()
				test.wait(stop)
				assert.Equal(t, []string{"nack"}, d.told())
			})
		})
	}
}

func TestFailureOfAHandlerIsNoOutage(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		var logged bytes.Buffer
		defer log.SetOutput(log.Writer())
		log.SetOutput(&logged)
		s := newTimedSource(ack.UnknownLimit)
		stop := startConsumer(t, func(ctx context.Context) error {
			return run(ctx, s, &outageStore{Store: memory.New()}, ack.Options{}, func(ack.Message) error { return errors.New("not now") })
		})
		assert.Equal(t, []string{"nack"}, s.send("a").told())
		stop()
		assert.Contains(t, logged.String(), "has failed", "without a logger, warnings go to the default one")
		assert.NotContains(t, logged.String(), "INFO")
	})
}

// A lockedStore never gets the lock of the message "locked".
type lockedStore struct{ db *memory.Store }

type lockedTx struct{ *memory.Tx }

func (s lockedStore) InTx(ctx context.Context, body func(context.Context, lockedTx) error) error {
	return s.db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return body(ctx, lockedTx{tx}) })
}

func (tx lockedTx) LockMessage(ctx context.Context, key once.Key) (*once.Record, error) {
	if key.ID == "locked" {
		return nil, countersign.ErrRetryable
	}
	return tx.Tx.LockMessage(ctx, key)
}

func TestMessageThatFailsAloneFreesItsPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTimedSource(ack.UnknownLimit)
		startConsumer(t, func(ctx context.Context) error {
			return ack.Once(ctx, s, lockedStore{memory.New()}, "h", func(context.Context, lockedTx, ack.Message) (int, error) { return 0, nil },
				ack.Options{Concurrency: 2, Logger: quiet})
		})
		for round := range 3 {
			s.send("locked")
			synctest.Wait()
			for i := range 2 {
				require.Equal(t, []string{"ack"}, s.send(fmt.Sprint(round, i)).told())
			}
			time.Sleep(time.Minute)
		}
	})
}

func TestUnansweredDeliveryWithoutADeadlineIsGivenBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTimedSource(ack.UnknownLimit)
		stuck := make(chan struct{})
		defer close(stuck)
		startConsumer(t, func(ctx context.Context) error {
			return runGate(ctx, s, &outageStore{Store: memory.New()}, ack.Options{Logger: quiet}, func(ack.Message) error {
				<-stuck
				return errors.New("too late")
			})
		})
		d := &timedDelivery{message: message("a", ""), deadline: time.Now().Add(day)}
		s.oneShotBroker <- d
		time.Sleep(time.Hour)
		assert.Equal(t, []string{"nack"}, d.told())
	})
}

// A bufferingSource has fetched more than it has handed out.
type bufferingSource struct {
	timedSource
	fetched  []ack.Delivery
	flush    func()
	capacity atomic.Int64 // at the latest Receive
}

func (s *bufferingSource) Receive(ctx context.Context) (ack.Delivery, error) {
	s.capacity.Store(int64(ack.Capacity(ctx)))
	return s.timedSource.Receive(ctx)
}

func (s *bufferingSource) StopFetching(context.Context) ([]ack.Delivery, error) {
	return s.fetched, nil
}

func (s *bufferingSource) Flush(context.Context) error {
	s.flush()
	return nil
}

func TestStopEmptiesTheBufferOfItsSource(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		running := newTimedDelivery("running")
		fetched := newTimedDelivery("fetched")
		last := newTimedDelivery("last")
		last.message.LastDelivery = true
		var atFlush [][]string
		s := &bufferingSource{timedSource: newTimedSource(0), fetched: []ack.Delivery{fetched, last}}
		s.flush = func() { atFlush = append(atFlush, running.told(), fetched.told(), last.told()) }
		stop := startConsumer(t, func(ctx context.Context) error {
			return run(ctx, s, &outageStore{Store: memory.New()}, ack.Options{Concurrency: 3}, func(m ack.Message) error {
				if m.Key == "running" {
					time.Sleep(time.Second)
				}
				return nil
			})
		})
		synctest.Wait()
		assert.EqualValues(t, 3, s.capacity.Load())
		s.oneShotBroker <- running
		synctest.Wait()
		assert.EqualValues(t, 2, s.capacity.Load())
		stop()
		assert.Equal(t, [][]string{{"ack"}, {"nack"}, {"ack"}}, atFlush)
	})
}
