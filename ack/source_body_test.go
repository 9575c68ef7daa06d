package ack_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var errOnPurpose = errors.New("on purpose")

// startOnce runs a consumer whose handler has no answer.
func startOnce[T once.Tx](t *testing.T, s ack.Source, db once.Database[T], o ack.Options, handle func(context.Context, ack.Message) error) (stop func()) {
	t.Helper()
	o.Logger = quiet
	return startConsumer(t, func(ctx context.Context) error {
		return ack.Once(ctx, s, db, "h", func(ctx context.Context, _ T, m ack.Message) (int, error) { return 0, handle(ctx, m) }, o)
	})
}

func fail(context.Context, ack.Message) error { return errOnPurpose }

// A fragileStore loses the transaction that runs when isBroken is set.
type fragileStore struct {
	*outageStore
	isBroken atomic.Bool
}

func (s *fragileStore) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	return s.outageStore.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		err := body(ctx, tx)
		if s.isBroken.Swap(false) {
			return countersign.ErrRetryable
		}
		return err
	})
}

func TestLostTransactionIsAFailureOnlyIfTheHandlerLosesItAgain(t *testing.T) {
	for name, test := range map[string]struct {
		losses   int32
		isOutage bool
		want     []string
	}{
		"each time": {losses: always, want: []string{"a rejected"}},
		"once":      {losses: 1},
		"outage":    {losses: 1, isOutage: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newLeasingBroker(&leasingBroker{})
				b.send("", "a")
				db := &fragileStore{outageStore: newStore()}
				var runs atomic.Int32
				startOnce(t, b, db, ack.Options{AttemptLimit: 1}, func(context.Context, ack.Message) error {
					if runs.Add(1) <= test.losses {
						db.isBroken.Store(true)
						db.down.Store(test.isOutage)
					}
					return nil
				})
				time.Sleep(time.Minute)
				db.down.Store(false)
				time.Sleep(10 * time.Minute)
				assert.Equal(t, test.want, b.departures())
				assert.EqualValues(t, 2, runs.Load())
			})
		})
	}
}

func TestEveryKindOfFailureEndsWithTheBodyThatWasSent(t *testing.T) {
	for name, handle := range map[string]func(context.Context, ack.Message) error{
		"ends its goroutine": func(context.Context, ack.Message) error { runtime.Goexit(); return nil },
		"hangs":              func(ctx context.Context, _ ack.Message) error { <-ctx.Done(); return nil },
		"changes its input":  func(_ context.Context, m ack.Message) error { clear(m.Payload); return errOnPurpose },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newLeasingBroker(&leasingBroker{})
				b.send("customer-7", "a")
				db := newStore()
				startOnce(t, b, db, ack.Options{AttemptLimit: 2, MaxExtension: time.Minute}, handle)
				time.Sleep(10 * time.Minute)
				assert.Equal(t, []string{"a rejected"}, b.departures())
				assert.Equal(t, "body of a", string(requireLetter(t, db, "a").Body))
				found, err := ops.Find(t.Context(), db.Store, "customer-7")
				require.NoError(t, err)
				assert.Len(t, found, 1, "by its order key")
			})
		})
	}
}

func TestFailingBodyOutlivesABrokerWithADestination(t *testing.T) {
	for name, run := range map[string]consumer{"once": runOnce, "gate": runPatientGate} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newLeasingBroker(&leasingBroker{keeper: ack.KeptByBroker, retention: day, limit: 100})
				b.send("", "a")
				db := newStore()
				stop := (&script{failures: map[string]int{"a": always}}).start(t, run, b, db, ack.Options{})
				time.Sleep(time.Minute)
				stop()
				assert.True(t, requireLetter(t, db, "a").Provisional)
			})
		})
	}
}

func TestContractGetsTheBodyThatItsSourceDrops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{keeper: ack.KeptByNobody, retention: time.Hour})
		b.send("", "a")
		db := newStore()
		kept := make(chan string, 2)
		contract := payments()
		contract.Retry.AttemptLimit = 1000
		contract.DeadLetter = func(_ context.Context, m ack.Message, _ string) (string, error) {
			kept <- string(m.Payload)
			return "1", nil
		}
		g, err := ack.NewGate(db, contract, ack.Options{Logger: quiet})
		require.NoError(t, err)
		startConsumer(t, func(ctx context.Context) error {
			return g.Run(ctx, b, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
				clear(a.Payload)
				return ack.Evidence{}, ack.NotDone(errOnPurpose)
			})
		})
		time.Sleep(time.Hour)
		require.Len(t, kept, 1)
		assert.Equal(t, "body of a", <-kept)
		assert.Empty(t, lettersOf(t, db.Store, "a"))
	})
}

func TestAttemptLimitDropsWhatTheUserWantsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{keeper: ack.KeptByNobody, limit: 10})
		b.send("", "a")
		db := newStore()
		startOnce(t, b, db, ack.Options{AttemptLimit: 2}, fail)
		time.Sleep(time.Minute)
		assert.Equal(t, []string{"a rejected"}, b.departures())
		assert.Empty(t, lettersOf(t, db.Store, "a"))
	})
}

func TestDropRejectedKeepsEveryBodyOutOfTheStore(t *testing.T) {
	for _, keeper := range []ack.Keeper{ack.KeptByNobody, ack.KeptOnlyByBroker} {
		onBothConsumers(t, func(t *testing.T, run consumer) {
			b := newLeasingBroker(&leasingBroker{keeper: keeper, limit: 1000, retention: 5 * time.Minute})
			b.send("customer", "a", "b")
			db := newStore()
			startConsumer(t, func(ctx context.Context) error {
				return run(ctx, b, db, ack.Options{Logger: quiet}, func(ack.Message) error { return errOnPurpose })
			})
			for range 10 {
				time.Sleep(time.Minute)
				assert.Empty(t, lettersOf(t, db.Store, "a"))
				assert.Empty(t, lettersOf(t, db.Store, "b"))
			}
			assert.Contains(t, b.departures(), "a rejected")
		})
	}
}

func TestNeverMakesALetterAtOnce(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.options.AttemptLimit = 0
		never := func(context.Context) error { return fmt.Errorf("ship: %w", ack.Never(errBug)) }
		s.deliver(never, ack.Message{ID: "1", Key: "a", Payload: []byte("order")})
		assert.Len(t, s.takeRuns(), 1)
		letters, err := ops.ReadDeadLetters(s.Context(), s.db, subjectOfLetter("a"))
		require.NoError(t, err)
		require.Len(t, letters, 1)
		assert.False(t, letters[0].Provisional)
		assert.Equal(t, "the handler says that no attempt can help: no such column", letters[0].Reason)

		s.start(idleSource(), succeeds)
		s.mark("a")
		assert.Len(t, s.takeRuns(), 1)
		s.assertNoProblem()
	})
}

func TestLetterSurvivesAnotherMessageWithItsKey(t *testing.T) {
	for want, result := range map[int]error{1: nil, 2: errOnPurpose} {
		synctest.Test(t, func(t *testing.T) {
			db := newStore()
			first := newLeasingBroker(&leasingBroker{})
			first.send("", "a")
			stop := startOnce(t, first, db, ack.Options{}, fail)
			synctest.Wait()
			stop()

			second := newLeasingBroker(&leasingBroker{})
			second.send("", "a")
			second.messages[0].Payload = []byte("another body")
			startOnce(t, second, db, ack.Options{AttemptLimit: 3}, func(context.Context, ack.Message) error { return result })
			time.Sleep(5 * time.Minute)
			letters := lettersOf(t, db.Store, "a")
			require.Len(t, letters, want)
			assert.Equal(t, "body of a", string(letters[0].Body))
		})
	}
}

// wrappedTransactions is a user's wrapper that has only InTx. Its transactions embed those of the store.
type wrappedTransactions struct{ db *memory.Store }

func (w wrappedTransactions) InTx(ctx context.Context, body func(context.Context, once.Tx) error) error {
	return w.db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return body(ctx, struct{ *memory.Tx }{tx}) })
}

func TestWrapperWithItsOwnTransactionsHasCountsAndLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore()
		s := make(handFedSource) // it counts no deliveries
		startOnce(t, s, wrappedTransactions{db.Store}, ack.Options{AttemptLimit: 2}, fail)
		m := ack.Message{ID: "d", Key: "a", Payload: []byte(strings.Repeat("x", once.MaxAnswerBytes))}
		for _, isProvisional := range []bool{true, false} {
			s <- m
			synctest.Wait()
			letters := lettersOf(t, db.Store, "a")
			require.Len(t, letters, 1)
			assert.Equal(t, isProvisional, letters[0].Provisional)
		}
	})
}

// A sealedStore hands out transactions of a type of its own, after it has been away for some of them.
type sealedStore struct {
	db   *memory.Store
	wrap func(*memory.Tx) once.Tx
	away *atomic.Int32
}

func (s sealedStore) InTx(ctx context.Context, body func(context.Context, once.Tx) error) error {
	if s.away.Add(-1) >= 0 {
		return countersign.ErrRetryable
	}
	return s.db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return body(ctx, s.wrap(tx)) })
}

func TestOnceRefusesATransactionThatHidesDeadLetters(t *testing.T) {
	type narrowTx struct{ once.Tx }
	for _, wrap := range []func(*memory.Tx) once.Tx{
		func(tx *memory.Tx) once.Tx { return adapter.OfTx(tx) },
		func(tx *memory.Tx) once.Tx { return narrowTx{tx} },
	} {
		for _, outages := range []int32{0, 1} {
			synctest.Test(t, func(t *testing.T) {
				db := sealedStore{memory.New(), wrap, new(atomic.Int32)}
				db.away.Store(outages)
				b := newLeasingBroker(&leasingBroker{})
				b.send("", "a")
				var runs int32
				err := ack.Once(t.Context(), b, db, "h", func(context.Context, once.Tx, ack.Message) (int, error) {
					runs++
					return 0, ack.Never(errors.New("a column is missing"))
				}, ack.Options{Logger: quiet})
				require.ErrorAs(t, err, new(*countersign.MalformedError))
				assert.ErrorContains(t, err, fmt.Sprintf("its transaction is a %T", wrap(new(memory.Tx))))
				assert.Equal(t, outages, runs)
				assert.Empty(t, b.departures())
			})
		}
	}
}

func TestAllThatIsFoundOfAFailingMessageCanBeErased(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("", "a")
		db := memory.New()
		stop := startOnce(t, b, db, ack.Options{}, fail)
		time.Sleep(time.Minute)
		stop()
		items, err := ops.Find(t.Context(), db, "a")
		require.NoError(t, err)
		require.Len(t, items, 2, "the message and its provisional letter")
		for _, item := range items {
			_, err := ops.Do(t.Context(), db, ops.Decision{Action: ops.Erase, Subject: item.Subject, Operator: "ann", Reason: "asked"})
			require.NoError(t, err)
		}
		items, err = ops.Find(t.Context(), db, "a")
		require.NoError(t, err)
		assert.Empty(t, items)
	})
}
