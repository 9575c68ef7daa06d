// Package pulltest runs consumers for the tests of the brokers' modules. It works with the clock of synctest too.
package pulltest

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// patience only guards against a hang.
const patience = 3 * time.Minute

// Await polls for a condition.
func Await(tb testing.TB, what string, condition func() bool) {
	tb.Helper()
	for began := time.Now(); !condition(); time.Sleep(50 * time.Millisecond) {
		require.Less(tb, time.Since(began), patience, "waiting for %s", what)
	}
}

// Receive returns the next delivery, which must come.
func Receive(tb testing.TB, s ack.Source) ack.Delivery {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), patience)
	defer cancel()
	d, err := s.Receive(ctx)
	require.NoError(tb, err)
	return d
}

// ReceiveError returns the error of the next Receive, which must fail.
func ReceiveError(tb testing.TB, s ack.Source) error {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), patience)
	defer cancel()
	_, err := s.Receive(ctx)
	require.Error(tb, err)
	require.NoError(tb, ctx.Err())
	return err
}

// A Consumer is a running [ack.Once]. Its database forgets answers and takes no locks, so it hides
// no repetition, and puts no handlers in order.
type Consumer struct {
	tb     testing.TB
	ledger *memory.Store
	stop   func()

	mu   sync.Mutex
	keys []string
}

// Consume starts a consumer that stops with the test. handle can be nil. Its context ends when the
// consumer is told to stop.
func Consume(tb testing.TB, s ack.Source, o ack.Options, handle func(ctx context.Context, m ack.Message) error) *Consumer {
	ctx, cancel := context.WithCancel(tb.Context())
	var running sync.WaitGroup
	c := &Consumer{tb: tb, ledger: memory.New()}
	c.stop = func() {
		cancel()
		running.Wait()
	}
	tb.Cleanup(c.stop)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	running.Go(func() {
		err := ack.Once(ctx, s, forgetful{c.ledger, port.Pass(c.ledger)}, "test", func(_ context.Context, _ forgetful, m ack.Message) (bool, error) {
			return true, c.handle(ctx, m, handle)
		}, o)
		assert.ErrorIs(tb, err, context.Canceled)
	})
	return c
}

func (c *Consumer) handle(ctx context.Context, m ack.Message, handle func(context.Context, ack.Message) error) error {
	if handle != nil {
		if err := handle(ctx, m); err != nil {
			return err
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.keys = append(c.keys, m.Key)
	return nil
}

// Stop returns when the consumer has ended.
func (c *Consumer) Stop() { c.stop() }

// Handled returns the keys of the messages in the order in which their handlers have succeeded.
func (c *Consumer) Handled() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.keys)
}

// AwaitHandled waits until so many handlers have succeeded, and returns their keys.
func (c *Consumer) AwaitHandled(count int) []string {
	c.tb.Helper()
	Await(c.tb, "the handlers", func() bool { return len(c.Handled()) >= count })
	return c.Handled()
}

// Refusals returns why deliveries were refused, by key.
func (c *Consumer) Refusals() map[string]ack.Refusal {
	c.tb.Helper()
	page, err := c.ledger.ListRefusedDeliveries(c.tb.Context(), ack.ListRefusedDeliveries{})
	require.NoError(c.tb, err)
	refusals := map[string]ack.Refusal{}
	for _, d := range page.Deliveries {
		refusals[d.Key] = d.Refusal
	}
	return refusals
}

// forgetful is a database and its transaction.
type forgetful struct {
	ack.Ledger
	port.Carrier
}

func (f forgetful) InTx(ctx context.Context, body func(context.Context, forgetful) error) error {
	return body(ctx, f)
}

func (forgetful) LockMessage(context.Context, once.Key) (*once.Record, error) { return nil, nil }

func (forgetful) RecordAnswer(context.Context, once.Record) error { return nil }
