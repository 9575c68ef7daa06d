package browser_test

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

// An orderSource delivers the keys that the test sends.
type orderSource chan string

func (orderSource) Confirms() bool { return true }

func (s orderSource) Receive(ctx context.Context) (ack.Delivery, error) {
	select {
	case key := <-s:
		return orderDelivery(key), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (orderSource) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	return ack.Message{Payload: e.Body}, nil
}

type orderDelivery string

func (d orderDelivery) Message() ack.Message {
	return ack.Message{ID: string(d), Key: string(d), Payload: []byte("{}")}
}
func (orderDelivery) Ack(context.Context) (bool, error)                 { return true, nil }
func (orderDelivery) Nack(context.Context, string, time.Duration) error { return nil }
func (orderDelivery) Extend(context.Context) error                      { return nil }
func (orderDelivery) Reject(context.Context, string) error              { return nil }

// A bug has made three messages dead letters, and is fixed.
func deadLettersAreReplayed(t *testing.T, ann *shift) {
	s := newService(t)
	var isFixed atomic.Bool
	var handled atomic.Int64
	source := make(orderSource)
	ctx, stop := context.WithCancel(t.Context())
	var consuming sync.WaitGroup
	defer consuming.Wait()
	defer stop()
	consuming.Go(func() {
		assert.ErrorIs(t, ack.Once(ctx, source, s.db, "returns", func(context.Context, *memory.Tx, ack.Message) (struct{}, error) {
			if !isFixed.Load() {
				return struct{}{}, ack.Safe(errors.New("no such column"))
			}
			handled.Add(1)
			return struct{}{}, nil
		}, ack.Options{AttemptLimit: 1, Logger: slog.New(slog.DiscardHandler)}), context.Canceled)
	})
	awaitLetters := func(n int) {
		require.Eventually(t, func() bool {
			return len(s.list(ops.Filter{Kind: countersign.DeliverySubject, State: "dead_letter"})) == n
		}, time.Minute, 10*time.Millisecond)
	}
	for _, key := range numbered("return-", 3) {
		source <- key
	}
	awaitLetters(3)
	isFixed.Store(true)

	console, _ := serve(t, s.db)
	ann.open(console)
	ann.sees("no such column")
	ann.follow("Replay all")
	ann.sees("returns:return-0", "oldest first")
	ann.confirmAll("Replay")
	ann.sees("Replay requested 3")

	awaitLetters(0)
	assert.EqualValues(t, 3, handled.Load())
	ann.open(console)
	assert.Contains(t, ann.text(), "Work moves")
}
