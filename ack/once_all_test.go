package ack_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A meter is a database for [ack.OnceAll], and knows what each of its transactions has committed.
type meter struct {
	*memory.Store
	isAway atomic.Bool
	begun  atomic.Int32

	mu        sync.Mutex
	committed [][]string // keys
}

type pendingKey struct{}

// InTx takes a second before it begins, so that the messages that have arrived form the next batch.
func (m *meter) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	m.begun.Add(1)
	time.Sleep(time.Second)
	if m.isAway.Load() {
		return countersign.ErrRetryable
	}
	var pending []string
	err := m.Store.InTx(context.WithValue(ctx, pendingKey{}, &pending), body)
	if err == nil && len(pending) > 0 {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.committed = append(m.committed, pending)
	}
	return err
}

// consume runs a consumer until the broker has no more messages. see is called for each message, and can be nil.
func (m *meter) consume(t *testing.T, b ack.Source, o ack.Options, see func(context.Context, ack.Message) error) {
	o.Logger = slog.New(slog.DiscardHandler)
	err := ack.OnceAll(t.Context(), b, m, "meter", func(_ context.Context, _ *memory.Tx, batch iter.Seq2[context.Context, ack.Message]) error {
		for ctx, msg := range batch {
			if see != nil {
				if err := see(ctx, msg); err != nil {
					return err
				}
			}
			pending := ctx.Value(pendingKey{}).(*[]string)
			*pending = append(*pending, msg.Key)
		}
		return nil
	}, o)
	assert.ErrorIs(t, err, countersign.ErrClosed)
}

func (m *meter) counted() []string {
	return slices.Sorted(slices.Values(slices.Concat(m.committed...)))
}

func readings(n int) (all []ack.Message, keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprintf("%03d", i))
		all = append(all, message(keys[i], "reading"))
	}
	return all, keys
}

func TestBatchHasWhatHasArrived(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &meter{Store: memory.New()}
		messages, keys := readings(200)
		b := newBroker(append(messages, messages[7])...)
		db.consume(t, b, ack.Options{}, nil)
		assert.Equal(t, keys, db.counted())
		assert.LessOrEqual(t, len(db.committed), 2)
		assert.Equal(t, []string{"ack", "ack"}, b.told["007"])
	})
}

func TestBatchHasOneMessageOfAnOrderKey(t *testing.T) {
	for _, isOrderedBySource := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			db := &meter{Store: memory.New()}
			messages, keys := readings(5)
			for i := range messages {
				messages[i].OrderKey, messages[i].OrderedBySource = "meter-7", isOrderedBySource
			}
			db.consume(t, newBroker(messages...), ack.Options{}, nil)
			assert.Equal(t, keys, db.counted())
			assert.Len(t, db.committed, len(keys))
		})
	}
}

func TestBatchesShrinkForASlowHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &meter{Store: memory.New()}
		messages, keys := readings(600)
		var timeouts atomic.Int32
		db.consume(t, newBroker(messages...), ack.Options{Concurrency: 100}, func(ctx context.Context, _ ack.Message) error {
			if pending := ctx.Value(pendingKey{}).(*[]string); len(*pending) == 0 {
				return nil // else the messages that are handled alone would keep the write lock from the batches
			}
			if time.Sleep(time.Second); ctx.Err() != nil {
				timeouts.Add(1)
			}
			return ctx.Err()
		})
		assert.Equal(t, keys, db.counted())
		assert.LessOrEqual(t, timeouts.Load(), int32(2), "each of the two lanes needs one to learn its size")
	})
}

// A limitedBroker allows five deliveries.
type limitedBroker struct{ *broker }

func (limitedBroker) DeliveryLimit() int { return 5 }

func TestLastDeliveriesJoinNoBatch(t *testing.T) {
	for count, isAlone := range map[int]bool{3: false, 4: true} {
		synctest.Test(t, func(t *testing.T) {
			db := &meter{Store: memory.New()}
			messages, keys := readings(10)
			for i := range messages {
				messages[i].ReceiveCount = count
			}
			db.consume(t, limitedBroker{newBroker(messages...)}, ack.Options{}, nil)
			assert.Equal(t, keys, db.counted())
			assert.Equal(t, isAlone, len(db.committed) == len(keys), count)
		})
	}
}

func TestBadMessageOfABatchFollowsTheRulesOfOnce(t *testing.T) {
	for name, mishap := range map[string]func(context.Context) error{
		"fails":              func(context.Context) error { return errors.New("no tariff") },
		"panics":             func(context.Context) error { panic("a bug") },
		"ends its goroutine": func(context.Context) error { runtime.Goexit(); return nil },
		"hangs":              func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := &meter{Store: memory.New()}
				messages, keys := readings(10)
				b := newBroker(messages...)
				db.consume(t, b, ack.Options{AttemptLimit: 2, MaxExtension: 20 * time.Second}, func(ctx context.Context, m ack.Message) error {
					assert.Equal(t, "reading", string(m.Payload), "each run gets the payload that was sent")
					if clear(m.Payload); m.Key == "009" {
						return mishap(ctx)
					}
					return nil
				})
				assert.Equal(t, keys[:9], db.counted())
				assert.Equal(t, []string{"nack", "reject"}, b.told["009"])
			})
		})
	}
}

func TestOutageFloodsNoDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &meter{Store: memory.New()}
		db.isAway.Store(true)
		time.AfterFunc(5*time.Second, func() { db.isAway.Store(false) })
		messages, keys := readings(300)
		db.consume(t, newBroker(messages...), ack.Options{AttemptLimit: 1}, nil)
		assert.Equal(t, keys, db.counted())
		assert.Less(t, int(db.begun.Load()), 30)
	})
}

// Both consumers must store and find the same answers.
func TestOnceAndOnceAllKnowEachOthersMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at := time.Now().Add(123 * time.Nanosecond)
		undated := ack.Message{ID: "1", Key: "undated", Kind: "read"}
		position := ack.Message{ID: "meters/7", Key: "meters/7", IDIsPosition: true, PublishedAt: at}
		otherKind, reused := undated, position
		otherKind.Kind, reused.PublishedAt = "cancelled", at.Add(-time.Hour)
		rekeyed := undated // after its source has got the option Key
		rekeyed.Key, rekeyed.KeyIsCustom, rekeyed.DefaultKey = "own", true, undated.Key

		outcomes := func(usesBatches ...bool) (all []string) {
			db := &meter{Store: memory.New()}
			for i, messages := range [][]ack.Message{{undated, position}, {otherKind, reused}, {undated, position, reused, rekeyed}} {
				b, runs := newBroker(messages...), 0
				if usesBatches[i] {
					db.consume(t, b, ack.Options{}, func(context.Context, ack.Message) error { runs++; return nil })
				} else {
					err := ack.Once(t.Context(), b, db.Store, "meter", func(context.Context, *memory.Tx, ack.Message) (struct{}, error) {
						runs++
						return struct{}{}, nil
					}, ack.Options{Concurrency: 1, Logger: slog.New(slog.DiscardHandler)})
					require.ErrorIs(t, err, countersign.ErrClosed)
				}
				all = append(all, fmt.Sprint(runs, b.told))
			}
			answered, err := db.ReadAnswer(t.Context(), "meter", "undated")
			require.NoError(t, err)
			return append(all, fmt.Sprint(answered.KeepsID, answered.KindSum, answered.PublishedAt.Equal(answered.At), string(answered.Answer)))
		}
		want := outcomes(false, false, false)
		assert.Equal(t, "1 map[meters/7:[ack] undated:[reject]]", want[1])
		assert.Equal(t, "0 map[meters/7:[ack ack] own:[ack] undated:[ack]]", want[2])
		assert.Equal(t, want, outcomes(true, true, true))
		assert.Equal(t, want, outcomes(true, false, true))
		assert.Equal(t, want, outcomes(false, true, false))
	})
}

// senders is a telemetry whose spans are the traces that messages have brought.
type senders struct{ begun atomic.Int32 }

type senderKey struct{}

func (*senders) Trace(ctx context.Context) string {
	trace, _ := ctx.Value(senderKey{}).(string)
	return trace
}

func (s *senders) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	if op.Name != countersign.HandleMessage {
		return ctx, nil
	}
	s.begun.Add(1)
	return context.WithValue(ctx, senderKey{}, op.Trace), nil
}

func TestEachMessageOfABatchContinuesItsTraceOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		telemetry := &senders{}
		db := &meter{Store: memory.OpenWith(memory.NewMedium(), &memory.Options{Telemetry: telemetry})}
		messages, _ := readings(8)
		for i := range messages {
			messages[i].Traceparent = fmt.Sprintf("00-%032x-%016x-01", i+1, i+1)
		}
		db.consume(t, newBroker(messages...), ack.Options{}, func(ctx context.Context, m ack.Message) error {
			assert.Equal(t, m.Traceparent, telemetry.Trace(ctx))
			assert.Equal(t, countersign.NewSubject(countersign.MessageSubject, "meter", m.Key), countersign.CauseOf(ctx))
			if m.Key == "005" {
				return once.Refuse(errors.New("cancelled"))
			}
			return nil
		})
		assert.Len(t, db.counted(), 7)
		assert.EqualValues(t, 8, telemetry.begun.Load())
	})
}

// A userTx is a transaction type that may override any method.
type userTx struct{ *memory.Tx }

type userDB struct{ *memory.Store }

func (db userDB) InTx(ctx context.Context, body func(context.Context, userTx) error) error {
	return db.Store.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return body(ctx, userTx{tx}) })
}

func TestConsumerWarnsOnceThatItGetsNoBatches(t *testing.T) {
	var log bytes.Buffer
	var runs atomic.Int32
	messages, _ := readings(5)
	err := ack.OnceAll(t.Context(), newBroker(messages...), userDB{memory.New()}, "meter",
		func(context.Context, userTx, iter.Seq2[context.Context, ack.Message]) error {
			runs.Add(1)
			return nil
		}, ack.Options{Concurrency: 2, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	require.ErrorIs(t, err, countersign.ErrClosed)
	assert.EqualValues(t, 5, runs.Load())
	assert.Equal(t, 1, strings.Count(log.String(), "ack_test.userTx"), log.String())
}
