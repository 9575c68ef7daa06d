package ack_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// requireLetter checks that a message of a leasingBroker has one letter.
func requireLetter(t *testing.T, db *outageStore, key string) ops.DeadLetter {
	t.Helper()
	letters := lettersOf(t, db.Store, key)
	require.Len(t, letters, 1)
	assert.Equal(t, "orders", letters[0].Subject)
	assert.Equal(t, []ops.Header{{Name: "tenant", Value: []byte("7")}}, letters[0].Headers)
	return letters[0]
}

// failingAttempts returns the attempts with which a message is reported as failing, or 0.
func failingAttempts(t *testing.T, db *outageStore, key string) int {
	t.Helper()
	items, err := ops.Find(t.Context(), db.Store, key)
	require.NoError(t, err)
	for _, item := range items {
		if item.State == "failing" {
			return item.Attempts
		}
	}
	return 0
}

func TestRejectedBodyIsKeptUnlessSomebodyElseDecides(t *testing.T) {
	for _, keeper := range []ack.Keeper{ack.KeptByStore, ack.KeptByBroker, ack.KeptByNobody, ack.KeptOnlyByBroker} {
		onBothConsumers(t, func(t *testing.T, run consumer) {
			b := newLeasingBroker(&leasingBroker{keeper: keeper})
			db := newStore()
			stop := (&script{}).start(t, run, b, db, ack.Options{})
			b.send("", "a")
			synctest.Wait()
			stop()
			b.send("", "a")
			b.messages[0].Payload = []byte("another body")
			(&script{}).start(t, run, b, db, ack.Options{})
			synctest.Wait()
			assert.Equal(t, []string{"a rejected"}, b.departures())
			assert.Equal(t, []ack.Refusal{ack.Conflict}, refusalsOf(t, db))
			if keeper == ack.KeptByStore {
				assert.Equal(t, "another body", string(requireLetter(t, db, "a").Body))
			} else {
				assert.Empty(t, lettersOf(t, db.Store, "a"))
			}
		})
	}
}

// letterless returns a store that takes refusals, and asks failure each time that its dead letters are reached.
func letterless(db *memory.Store, failure func() error) letterlessLedger {
	return letterlessLedger{db, db, port.Carry[*letterlessLedger](letterlessPort{port.Of(db), failure})}
}

type letterlessLedger struct {
	store.Backend
	once.Database[*memory.Tx]
	port.Carrier
}

type letterlessPort struct {
	port.Port
	failure func() error
}

func (p letterlessPort) Letters() deadletter.Store {
	if err := p.failure(); err != nil {
		return failingLetters{p.Port.Letters(), err}
	}
	return p.Port.Letters()
}

type failingLetters struct {
	deadletter.Store
	err error
}

func (l failingLetters) KeepLetter(context.Context, deadletter.Letter) (string, error) {
	return "", l.err
}

func TestBrokerIsNotToldBeforeTheBodyIsKept(t *testing.T) {
	for _, kind := range []string{"once", "gate"} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			sound := memory.New()
			db := letterless(sound, func() error {
				if time.Since(began) < time.Minute {
					return countersign.ErrRetryable
				}
				return nil
			})
			b := newLeasingBroker(&leasingBroker{limit: 1})
			b.send("", "")
			b.messages[0].ID = "id"
			startConsumer(t, func(ctx context.Context) error {
				if kind == "once" {
					return ack.Once(ctx, b, db, "h", func(context.Context, *memory.Tx, ack.Message) (int, error) { return 0, nil }, ack.Options{Logger: quiet})
				}
				g, err := ack.NewGate(db, payments(), ack.Options{Logger: quiet})
				if err != nil {
					return err
				}
				return g.Run(ctx, b, func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{ID: "charge"}, nil })
			})
			time.Sleep(50 * time.Second)
			assert.Empty(t, b.departures(), kind)
			time.Sleep(time.Minute)
			assert.Equal(t, []string{" rejected"}, b.departures(), kind)
			assert.Len(t, lettersOf(t, sound, "?id"), 1, kind)
		})
	}
}

func TestMessageThatAGateGivesUpIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("", "a")
		db := newStore()
		(&script{failures: map[string]int{"a": always}}).start(t, runGate, b, db, ack.Options{})
		time.Sleep(time.Hour)
		assert.Equal(t, []string{"a rejected"}, b.departures())
		assert.False(t, requireLetter(t, db, "a").Provisional)
	})
}

func TestFailingMessageIsReportedUntilItSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("", "a")
		db := newStore()
		(&script{failures: map[string]int{"a": 3}}).start(t, runOnce, b, db, ack.Options{})
		time.Sleep(2 * time.Second)
		assert.Equal(t, 2, failingAttempts(t, db, "a"))
		assert.True(t, requireLetter(t, db, "a").Provisional)
		time.Sleep(10 * time.Second)
		assert.Zero(t, failingAttempts(t, db, "a"))
		assert.Empty(t, lettersOf(t, db.Store, "a"))
		status, err := ops.Status(t.Context(), db.Store)
		require.NoError(t, err)
		assert.Empty(t, status)
	})
}

func TestSuccessTouchesNoLettersAndNoCounts(t *testing.T) {
	sound := memory.New()
	db := letterless(sound, func() error {
		t.Error("the store of letters was reached")
		return nil
	})
	again := message("b", "")
	again.ReceiveCount = 5
	b := newBroker(message("a", ""), again)
	err := ack.Once(t.Context(), b, db, "h", func(context.Context, *memory.Tx, ack.Message) (int, error) { return 0, nil }, ack.Options{AttemptLimit: 2})
	require.ErrorIs(t, err, countersign.ErrClosed)
	assert.Equal(t, map[string][]string{"a": {"ack"}, "b": {"ack"}}, b.told)
}

func TestAttemptLimitCountsOnlyFailuresOverAllConsumers(t *testing.T) {
	for _, keeper := range []ack.Keeper{ack.KeptByStore, ack.KeptByBroker} {
		synctest.Test(t, func(t *testing.T) {
			b := newLeasingBroker(&leasingBroker{keeper: keeper})
			b.send("", "a")
			db := newOutage()
			s := &script{failures: map[string]int{"a": always}}
			options := ack.Options{AttemptLimit: 3, Logger: quiet}
			stop := s.start(t, runOnce, b, db, options)
			time.Sleep(10 * time.Second)
			stop()
			db.down.Store(false)

			stop = startConsumer(t, func(ctx context.Context) error { // the stop cancels this handler
				return ack.Once(ctx, b, db, "h", func(ctx context.Context, _ *memory.Tx, _ ack.Message) (int, error) {
					<-ctx.Done()
					return 0, errors.New("interrupted")
				}, options)
			})
			time.Sleep(time.Minute)
			stop()

			for range 20 {
				stop = s.start(t, runOnce, b, db, options)
				time.Sleep(30 * time.Second)
				stop()
			}
			assert.Equal(t, 3, s.triesOf("a"))
			assert.Equal(t, []string{"a rejected"}, b.departures())
			assert.Equal(t, []ack.Refusal{ack.Exhausted}, refusalsOf(t, db))
			assert.Zero(t, failingAttempts(t, db, "a"))
			if keeper == ack.KeptByStore {
				assert.False(t, requireLetter(t, db, "a").Provisional)
			} else {
				assert.Empty(t, lettersOf(t, db.Store, "a"))
			}
		})
	}
}

func TestExhaustedBodyIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{limit: 2})
		b.send("", "a")
		db := newStore()
		(&script{failures: map[string]int{"a": always}}).start(t, runOnce, b, db, ack.Options{})
		time.Sleep(time.Minute)
		assert.Equal(t, []string{"a over the limit"}, b.departures())
		assert.False(t, requireLetter(t, db, "a").Provisional)
	})
}

func TestMessageThatItsBrokerDoesNotForwardIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTimedSource(2)
		(&script{failures: map[string]int{"a": always}}).start(t, runOnce, s, newStore(), ack.Options{})
		d := newTimedDelivery("a")
		d.message.LastDelivery = true
		d.message.ReceiveCount = 3
		s.oneShotBroker <- d
		assert.Equal(t, []string{"reject"}, d.told())
	})
}

func TestBodyIsKeptAtAStopDuringTheLastDelivery(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{limit: 1})
		b.send("", "a")
		db := newOutage()
		stop := (&script{}).start(t, run, b, db, ack.Options{})
		synctest.Wait()
		time.AfterFunc(time.Second, func() { db.down.Store(false) })
		stop()
		assert.False(t, requireLetter(t, db, "a").Provisional)
	})
}

// runPatientGate has more attempts than fit into a retention.
func runPatientGate(ctx context.Context, s ack.Source, db *outageStore, o ack.Options, handle func(ack.Message) error) error {
	contract := payments()
	contract.Retry.AttemptLimit = 1000
	g, err := ack.NewGate(db, contract, o)
	if err != nil {
		return err
	}
	return g.Run(ctx, s, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
		return ack.Evidence{ID: "charge"}, ack.NotDone(handle(a.Message))
	})
}

func TestRetentionIsALimitOfDeliveries(t *testing.T) {
	for name, run := range map[string]consumer{"once": runOnce, "gate": runPatientGate} {
		for _, retention := range []time.Duration{4 * time.Second, 2 * time.Hour} {
			for variant, b := range map[string]*leasingBroker{
				"store":               {},
				"broker":              {keeper: ack.KeptByBroker},
				"broken destination":  {keeper: ack.KeptByBroker, refusesRejected: true},
				"unknown to a source": {keeper: ack.KeptByBroker, hidesRetention: true},
			} {
				t.Run(name+"/"+retention.String()+"/"+variant, func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						b.retention = retention
						newLeasingBroker(b).send("", "a")
						db := newStore()
						(&script{failures: map[string]int{"a": always}}).start(t, run, b, db, ack.Options{})
						time.Sleep(retention / 2)
						assert.Empty(t, refusalsOf(t, db), "it has time left")
						time.Sleep(retention + time.Minute)
						if b.hidesRetention {
							assert.Equal(t, []string{"a expired"}, b.departures())
							assert.True(t, requireLetter(t, db, "a").Provisional)
							return
						}
						assert.Equal(t, []ack.Refusal{ack.Exhausted}, refusalsOf(t, db))
						if variant == "broker" {
							assert.Equal(t, []string{"a rejected"}, b.departures())
							assert.Empty(t, lettersOf(t, db.Store, "a"))
						} else {
							assert.False(t, requireLetter(t, db, "a").Provisional)
						}
					})
				})
			}
		}
	}
}

func TestMessageOutlastsItsRetentionDuringAnOutage(t *testing.T) {
	onBothConsumers(t, func(t *testing.T, run consumer) {
		b := newLeasingBroker(&leasingBroker{retention: 10 * time.Minute})
		b.send("", "a")
		db := newOutage()
		s := &script{}
		s.start(t, run, b, db, ack.Options{})
		time.Sleep(20 * time.Minute)
		db.down.Store(false)
		time.Sleep(time.Minute)
		assert.Equal(t, []string{"a"}, s.succeeded())
	})
}
