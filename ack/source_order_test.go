package ack_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

func newStore() *outageStore { return &outageStore{Store: memory.New()} }

// onAllLimits runs a test on brokers without a limit, with a limit of 3, and with one that their source can't read.
func onAllLimits(t *testing.T, test func(t *testing.T, run consumer, b *leasingBroker)) {
	t.Helper()
	for _, name := range []string{"no limit", "known limit", "unknown limit"} {
		t.Run(name, func(t *testing.T) {
			onBothConsumers(t, func(t *testing.T, run consumer) {
				b := newLeasingBroker(&leasingBroker{limit: 3, hidesLimit: name == "unknown limit"})
				if name == "no limit" {
					b.limit = 0
				}
				test(t, run, b)
			})
		})
	}
}

func TestMessagesOfAKeyKeepTheirOrderThroughFailures(t *testing.T) {
	onAllLimits(t, func(t *testing.T, run consumer, b *leasingBroker) {
		b.send("customer", "a", "b", "c")
		b.send("other", "x")
		s := &script{failures: map[string]int{"a": 2, "b": 2}, takes: time.Minute}
		s.start(t, run, b, newStore(), ack.Options{Concurrency: 2})
		time.Sleep(time.Hour)
		assert.Equal(t, []string{"x", "a", "b", "c"}, s.succeeded(), "those that wait take no place from another key")
		assert.Equal(t, 1, b.deliveries("c"))
	})
}

func TestMessagesOfAKeyKeepTheirOrderThroughAnOutage(t *testing.T) {
	onAllLimits(t, func(t *testing.T, run consumer, b *leasingBroker) {
		b.send("customer", "a", "b", "c")
		db := newOutage()
		s := &script{}
		s.start(t, run, b, db, ack.Options{MaxExtension: time.Minute})
		time.Sleep(20 * time.Minute)
		db.down.Store(false)
		time.Sleep(time.Minute)
		assert.Equal(t, []string{"a", "b", "c"}, s.succeeded())
		assert.Equal(t, 1, b.deliveries("a"))
	})
}

func TestMessagesOfAKeyKeepTheirOrderThroughAStop(t *testing.T) {
	onAllLimits(t, func(t *testing.T, run consumer, b *leasingBroker) {
		b.send("customer", "a", "b", "c")
		db := newStore()
		s := &script{failures: map[string]int{"a": 1}}
		stop := s.start(t, run, b, db, ack.Options{})
		synctest.Wait()
		stop()
		assert.Empty(t, s.succeeded())
		s.start(t, run, b, db, ack.Options{})
		time.Sleep(time.Minute)
		assert.Equal(t, []string{"a", "b", "c"}, s.succeeded())
	})
}

func TestPoisonTakesNoMessageOfItsKeyWithIt(t *testing.T) {
	for _, hidesLimit := range []bool{false, true} {
		onBothConsumers(t, func(t *testing.T, run consumer) {
			b := newLeasingBroker(&leasingBroker{limit: 3, hidesLimit: hidesLimit})
			b.send("customer", "poison", "b", "c")
			db := newStore()
			s := &script{failures: map[string]int{"poison": always, "b": 2}}
			s.start(t, run, b, db, ack.Options{})
			time.Sleep(time.Hour)
			assert.Equal(t, []string{"b", "c"}, s.succeeded())
			assert.Equal(t, 3, s.triesOf("poison"))
			assert.Len(t, b.departures(), 1)
			assert.Len(t, lettersOf(t, db.Store, "poison"), 1)
		})
	}
}

func TestStopHandlesWaitingMessagesOnlyToSaveTheirDeliveries(t *testing.T) {
	for limit, want := range map[int][]string{0: {"a"}, 3: {"a", "b", "c"}} {
		onBothConsumers(t, func(t *testing.T, run consumer) {
			b := newLeasingBroker(&leasingBroker{limit: limit})
			b.send("customer", "a", "b", "c", "d")
			s := &script{takes: 2 * time.Second}
			stop := s.start(t, run, b, newStore(), ack.Options{})
			synctest.Wait()
			stop()
			assert.Equal(t, want, s.succeeded(), "no handler begins in the second half of the time for stopping")
		})
	}
}

func TestBusyKeyCannotFillTheMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{})
		for i := range 1100 {
			b.send("customer", fmt.Sprint(i))
		}
		(&script{takes: time.Second}).start(t, runOnce, b, newStore(), ack.Options{Concurrency: 2})
		synctest.Wait()
		assert.Equal(t, 1, b.deliveries("1025"))
		assert.Zero(t, b.deliveries("1026"))
	})
}

// A lapsingDelivery is one that its broker has taken back.
type lapsingDelivery struct{ ack.Delivery }

func (lapsingDelivery) Extend(context.Context) error { return countersign.ErrRefused }

// A lapsingSource can't extend the first delivery of "b".
type lapsingSource struct{ *leasingBroker }

func (s lapsingSource) Receive(ctx context.Context) (ack.Delivery, error) {
	d, err := s.leasingBroker.Receive(ctx)
	if err == nil && d.Message().Key == "b" && d.Message().ReceiveCount == 1 {
		return lapsingDelivery{d}, nil
	}
	return d, err
}

func TestMessageThatComesAgainKeepsItsTurn(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("customer", "a", "b", "c")
		s := &script{takes: time.Minute}
		s.start(t, run, lapsingSource{b}, newStore(), ack.Options{})
		time.Sleep(time.Hour)
		assert.Equal(t, []string{"a", "b", "c"}, s.succeeded())
		assert.Equal(t, 2, b.deliveries("b"))
	})
}

func TestStopHandlesWhatALimitedSourceHasFetched(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		fetched := newTimedDelivery("fetched")
		s := &bufferingSource{timedSource: newTimedSource(ack.UnknownLimit), fetched: []ack.Delivery{fetched}, flush: func() {}}
		(&script{}).start(t, run, s, newStore(), ack.Options{})()
		assert.Equal(t, []string{"ack"}, fetched.told())
	})
}

func TestLongOutageUsesUpNoDeliveryOfAnUnknownLimit(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{limit: 1, hidesLimit: true})
		b.send("", "a")
		db := newOutage()
		s := &script{}
		s.start(t, run, b, db, ack.Options{MaxExtension: time.Minute})
		time.Sleep(20 * time.Minute)
		db.down.Store(false)
		time.Sleep(time.Minute)
		assert.Equal(t, []string{"a"}, s.succeeded())
	})
}

func TestDeliveriesThatStopsHaveUsedAreMadeUpFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{limit: 3})
		b.send("", "a")
		db := newOutage()
		s := &script{failures: map[string]int{"a": 2}}
		for n := 1; n <= 2; n++ {
			stop := s.start(t, runOnce, b, db, ack.Options{})
			time.Sleep(time.Minute)
			stop()
			assert.Equal(t, n, b.deliveries("a"))
		}
		db.down.Store(false)
		s.start(t, runOnce, b, db, ack.Options{})
		time.Sleep(time.Hour)
		assert.Equal(t, []string{"a"}, s.succeeded())
	})
}

// A failingLedger loses its database after it has admitted a message.
type failingLedger struct {
	*outageStore
	fail func()
}

func (l failingLedger) RecordEvidence(ctx context.Context, req ack.RecordEvidence) (ack.Recorded, error) {
	l.fail()
	if l.down.Load() {
		return ack.Recorded{}, countersign.ErrRetryable
	}
	return l.Store.RecordEvidence(ctx, req)
}

func TestOutageAfterAnAttemptUsesUpNoDelivery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{limit: 1, hidesLimit: true})
		b.send("", "a")
		db := newStore()
		g, err := ack.NewGate(failingLedger{db, sync.OnceFunc(func() { db.down.Store(true) })}, payments(), ack.Options{Logger: quiet})
		assert.NoError(t, err)
		startConsumer(t, func(ctx context.Context) error {
			return g.Run(ctx, b, func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{ID: "charge"}, nil })
		})
		time.Sleep(10 * time.Minute)
		db.down.Store(false)
		time.Sleep(10 * time.Minute)
		assert.Empty(t, b.departures())
		record, err := db.GetEvidence(t.Context(), "shop/payments:a")
		assert.NoError(t, err)
		assert.Equal(t, ack.Acknowledged, record.State)
	})
}

// A pullingSource has an open request until StopFetching, which gets whatever is given back meanwhile.
type pullingSource struct{ *leasingBroker }

func (s pullingSource) StopFetching(context.Context) (fetched []ack.Delivery, err error) {
	time.Sleep(time.Second)
	for d, _ := s.take(); d != nil; d, _ = s.take() {
		fetched = append(fetched, d)
	}
	return fetched, nil
}

func (pullingSource) Flush(context.Context) error { return nil }

func TestStopGivesNothingBackToAnOpenRequest(t *testing.T) {
	onAllLimits(t, func(t *testing.T, run consumer, b *leasingBroker) {
		b.send("customer", "a", "b")
		stop := (&script{failures: map[string]int{"a": 1}}).start(t, run, pullingSource{b}, newStore(), ack.Options{})
		synctest.Wait()
		stop()
		assert.Equal(t, 1, b.deliveries("a"))
		assert.Equal(t, 1, b.deliveries("b"))
	})
}

func TestDelayOfAFailureDoesNotOutlastAStop(t *testing.T) {
	onAllLimits(t, func(t *testing.T, run consumer, b *leasingBroker) {
		b.send("customer", "a")
		db := newStore()
		s := &script{failures: map[string]int{"a": 1}}
		stop := s.start(t, run, b, db, ack.Options{})
		synctest.Wait()
		stop()
		b.send("customer", "b")
		s.start(t, run, b, db, ack.Options{})
		time.Sleep(time.Minute)
		assert.Equal(t, []string{"a", "b"}, s.succeeded())
	})
}

func TestEarlierMessageGoesAheadOfOneThatFailsWithoutIt(t *testing.T) {
	for _, hidesLimit := range []bool{false, true} {
		for _, takes := range []time.Duration{0, time.Minute} { // it comes between two tries, or during one
			synctest.Test(t, func(t *testing.T) {
				b := newLeasingBroker(&leasingBroker{hidesLimit: hidesLimit})
				b.send("order", "created")
				b.take() // by a consumer that crashes
				time.Sleep(time.Second)
				b.send("order", "paid", "sent")
				s := &script{}
				startConsumer(t, func(ctx context.Context) error {
					return runOnce(ctx, b, newStore(), ack.Options{Logger: quiet}, func(m ack.Message) error {
						time.Sleep(takes)
						if m.Key == "paid" && len(s.succeeded()) == 0 {
							return errors.New("no such order")
						}
						return s.handle(m)
					})
				})
				time.Sleep(10 * time.Minute)
				assert.Equal(t, []string{"created", "paid", "sent"}, s.succeeded())
			})
		}
	}
}

func TestWaitingMessageHasACopyUntilItIsHandled(t *testing.T) {
	for _, run := range []consumer{runOnce, runPatientGate} {
		for _, stops := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				b := newLeasingBroker(&leasingBroker{})
				b.send("customer", "a", "b")
				db := newStore()
				s := &script{failures: map[string]int{"a": always}}
				stop := s.start(t, run, b, db, ack.Options{})
				synctest.Wait()
				assert.Empty(t, lettersOf(t, db.Store, "b"))
				if stops {
					stop()
				} else {
					time.Sleep(65 * time.Second)
				}
				assert.True(t, requireLetter(t, db, "b").Provisional)
				stop()
				repaired := &script{}
				repaired.start(t, run, b, db, ack.Options{})
				time.Sleep(10 * time.Minute)
				assert.Equal(t, []string{"a", "b"}, repaired.succeeded())
				assert.Empty(t, lettersOf(t, db.Store, "b"))
			})
		}
	}
}

func numbered(n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprint(i))
	}
	return keys
}

func TestStopsDoNotExhaustTheMessagesOfABusyKey(t *testing.T) {
	onAllLimits(t, func(t *testing.T, run consumer, b *leasingBroker) {
		keys := numbered(60)
		b.send("customer", keys...)
		db := newStore()
		s := &script{takes: 2 * time.Second}
		for range 5 {
			stop := s.start(t, run, b, db, ack.Options{})
			time.Sleep(5 * time.Second)
			stop()
		}
		s.start(t, run, b, db, ack.Options{})
		time.Sleep(10 * time.Minute)
		assert.Equal(t, keys, s.succeeded())
		assert.Empty(t, b.departures())
	})
}

func TestFullLinesLeaveAPlaceForTheMessageOfAGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{hidesLimit: true})
		keys := numbered(8)
		b.send("customer", keys...)
		large := make([]byte, 16<<20)
		for _, m := range b.messages {
			m.Payload = large
			m.Keeper = ack.KeptByNobody
		}
		s := &script{failures: map[string]int{"0": 1}}
		s.start(t, runOnce, b, newStore(), ack.Options{Concurrency: 2})
		time.Sleep(10 * time.Minute)
		assert.Equal(t, keys, s.succeeded())
	})
}

func TestMessageThatCannotBeRejectedKeepsItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{keeper: ack.KeptByBroker, refusesRejected: true})
		b.send("customer", "a", "b")
		s := &script{failures: map[string]int{"a": 2}}
		s.start(t, runOnce, b, newStore(), ack.Options{AttemptLimit: 2})
		time.Sleep(10 * time.Minute)
		assert.Equal(t, []string{"a", "b"}, s.succeeded())
	})
}
