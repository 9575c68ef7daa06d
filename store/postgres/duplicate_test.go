package postgres_test

import (
	"context"
	"crypto/rand"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Many deliveries of an answered message would otherwise take turns at its lock, with a pause for each that meets it.
func TestDuplicateNeedsNoLock(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	holder := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
	s := openApplication(t, dsn, postgres.Options{BusyTimeout: time.Second})
	deliver := func(id string, publishedAt int64, answer int) (int, error) {
		m := once.Message{Handler: "sell", ID: id, PublishedAt: time.Unix(publishedAt, 0)}
		return once.Do(t.Context(), s.Store, m, func(context.Context, *postgres.Tx) (int, error) { return answer, nil })
	}
	require.NoError(t, errorOf(deliver("answered", 1, 7)))

	locking, err := holder.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, locking.Rollback(t.Context())) }()
	for _, id := range []string{"answered", "open"} {
		require.NoError(t, errorOf(holder.Tx(locking).LockMessage(t.Context(), once.Key{Handler: "sell", ID: id})))
	}

	answer, err := deliver("answered", 1, 8)
	require.NoError(t, err)
	assert.Equal(t, 7, answer)
	require.ErrorAs(t, errorOf(deliver("answered", 2, 8)), new(*store.BusyError), "it must write the later time")
	require.ErrorAs(t, errorOf(deliver("open", 1, 8)), new(*store.BusyError))
	require.ErrorAs(t, s.InTx(runner.ForHandler(t.Context()), func(ctx context.Context, tx *postgres.Tx) error {
		require.NoError(t, errorOf(tx.LockMessage(ctx, once.Key{Handler: "sell", ID: "answered"})))
		return errorOf(tx.LockMessage(ctx, once.Key{Handler: "sell", ID: "free"}))
	}), new(*store.BusyError), "the first lock may be meant to guard the second message")
}

// A handSource delivers the messages that a test hands to it. Its broker confirms nothing.
type handSource chan *handDelivery

func (handSource) Confirms() bool { return false }

func (s handSource) Receive(ctx context.Context) (ack.Delivery, error) {
	select {
	case d := <-s:
		return d, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// deliver sends a message for the first time, and returns the broker call that ends its delivery.
func (s handSource) deliver(key string, publishedAt time.Time) string {
	d := &handDelivery{ack.Message{ID: rand.Text(), Key: key, ReceiveCount: 1, PublishedAt: publishedAt}, make(chan string, 1)}
	s <- d
	return <-d.ended
}

type handDelivery struct {
	message ack.Message
	ended   chan string
}

func (d *handDelivery) end(how string) error                              { d.ended <- how; return nil }
func (d *handDelivery) Message() ack.Message                              { return d.message }
func (d *handDelivery) Ack(context.Context) (bool, error)                 { return false, d.end("ack") }
func (d *handDelivery) Nack(context.Context, string, time.Duration) error { return d.end("nack") }
func (d *handDelivery) Reject(context.Context, string) error              { return d.end("reject") }
func (*handDelivery) Extend(context.Context) error                        { return nil }

// startSalesGate runs a gate that inserts a sale for each message, after it has called before.
func startSalesGate(t *testing.T, s *postgres.Store, keepFor time.Duration, before func(*postgres.Tx) error) handSource {
	t.Helper()
	gate, err := ack.NewGate(s, ack.Contract{
		Version: 1, OperationScope: "sell", RequiredEffect: "a sale", Effect: ack.LocalAtomic, EvidenceSource: "sales",
		Retry: ack.RetryPolicy{AttemptLimit: 3}, Retention: ack.Retention{Redelivery: keepFor, Evidence: keepFor},
	}, ack.Options{Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	handler := ack.Atomic(s, func(ctx context.Context, tx *postgres.Tx, a *ack.Attempt) (ack.Evidence, error) {
		if err := before(tx); err != nil {
			return ack.Evidence{}, err
		}
		return ack.Evidence{ID: a.Key}, errorOf(tx.PGX.Exec(ctx, insertSale))
	})
	source := make(handSource)
	var running sync.WaitGroup
	running.Go(func() { assert.ErrorIs(t, gate.Run(t.Context(), source, handler), context.Canceled) })
	t.Cleanup(running.Wait)
	return source
}

func doNothing(*postgres.Tx) error { return nil }

func assertSales(t *testing.T, s *postgres.Store, want int) {
	t.Helper()
	var sales int
	require.NoError(t, s.Pool().QueryRow(t.Context(), "SELECT count(*) FROM countersign.sales").Scan(&sales))
	assert.Equal(t, want, sales)
}

// A gate looks for the record of a first delivery before its handler runs. The clock stands still unless the test moves it.
func TestGateNoticesADeliveryThatOvertakesItsHandler(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for _, level := range levels {
		t.Run(string(level), func(t *testing.T) {
			clock := &dayClock{}
			s := openApplication(t, suiteDatabase(t, serverDSN(t)), postgres.Options{BusyTimeout: patience, Clock: clock, Isolation: level}).Store
			published := clock.Now()
			rival := startSalesGate(t, s, time.Hour, doNothing)
			runs := 0
			var meanwhile func()
			slow := startSalesGate(t, s, 30*24*time.Hour, func(*postgres.Tx) error {
				if runs++; runs == 1 {
					meanwhile()
				}
				return nil
			})

			meanwhile = func() { assert.Equal(t, "ack", rival.deliver("overtaken", published)) }
			assert.Equal(t, "ack", slow.deliver("overtaken", published))
			assert.Equal(t, "ack", slow.deliver("overtaken", published))
			assert.Equal(t, 1, runs, "neither the repeated transaction nor the duplicate reaches the handler")
			assertSales(t, s, 1)

			runs = 0
			meanwhile = func() {
				assert.Equal(t, "ack", rival.deliver("pruned", published))
				clock.day.Add(2)
				assert.NoError(t, errorOf(s.PruneEvidence(t.Context(), 0)))
			}
			if level == pgx.ReadCommitted { // above it, a snapshot of less than a second is trusted
				assert.Equal(t, "reject", slow.deliver("pruned", published))
				assertSales(t, s, 2)
			}
		})
	}
}

func TestHandlerOfAGateCanSetItsTransaction(t *testing.T) {
	parallel(t)
	s := openApplication(t, suiteDatabase(t, serverDSN(t)), postgres.Options{BusyTimeout: patience}).Store
	source := startSalesGate(t, s, time.Hour, func(tx *postgres.Tx) error {
		return errorOf(tx.PGX.Exec(t.Context(), "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"))
	})
	assert.Equal(t, "ack", source.deliver("sale", time.Now()))
	assertSales(t, s, 1)
}
