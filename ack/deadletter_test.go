package ack_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A handFedSource delivers what the test sends to it, and leaves dead letters to the store.
type handFedSource chan ack.Message

func (handFedSource) Confirms() bool { return true }

func (s handFedSource) Receive(ctx context.Context) (ack.Delivery, error) {
	select {
	case m := <-s:
		m.Keeper = ack.KeptByStore
		return handFedDelivery{m}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

type handFedDelivery struct{ message ack.Message }

func (d handFedDelivery) Message() ack.Message                            { return d.message }
func (handFedDelivery) Ack(context.Context) (bool, error)                 { return true, nil }
func (handFedDelivery) Nack(context.Context, string, time.Duration) error { return nil }
func (handFedDelivery) Extend(context.Context) error                      { return nil }
func (handFedDelivery) Reject(context.Context, string) error              { return nil }

// onlyInTx is a wrapper in which only the transactions have a ledger.
type onlyInTx struct{ db *memory.Store }

func (w onlyInTx) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	return w.db.InTx(ctx, body)
}

// rowsOfFailures counts what is stored of failing messages, also what no read finds any more.
func rowsOfFailures(t *testing.T, db *memory.Store) (n int) {
	t.Helper()
	for _, table := range engine.Tables() {
		if !slices.Contains([]string{"failed_attempts", "dead_letters", "dead_letter_parts"}, table.Name) {
			continue
		}
		for _, err := range engine.Rows(t.Context(), db.Store, table) {
			require.NoError(t, err)
			n++
		}
	}
	return n
}

// The consumer in which a message has failed deletes its count and its body, although another one has handled it. No retention runs.
func TestFailureEndsWhenAnotherConsumerSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		consume := func(result error) handFedSource {
			s := make(handFedSource)
			handle := func(context.Context, *memory.Tx, ack.Message) (int, error) { return 1, result }
			running.Go(func() {
				_ = ack.Once(ctx, s, onlyInTx{db}, "orders", handle, ack.Options{Logger: slog.New(slog.DiscardHandler)})
			})
			return s
		}
		broken := consume(errors.New("a bug"))
		repaired := consume(nil)
		states := func() (all []string) {
			synctest.Wait()
			found, err := ops.Find(ctx, store.Wrap(db), "1")
			require.NoError(t, err)
			for _, i := range found {
				all = append(all, i.State)
			}
			return all
		}
		m := ack.Message{ID: "d", Key: "1", Payload: []byte("body")}
		broken <- m
		time.Sleep(3 * ack.DefaultReconcileEvery)
		assert.Equal(t, []string{"dead_letter", "failing"}, states())

		repaired <- m
		assert.Equal(t, []string{"answered"}, states())
		time.Sleep(2 * ack.DefaultReconcileEvery)
		assert.Zero(t, rowsOfFailures(t, db))
	})
}
