package app_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A repeatingSource has one message, which comes again after each Nack.
type repeatingSource struct {
	message ack.Message
	delays  chan time.Duration // has a value while the message is at the broker
}

func (repeatingSource) Confirms() bool { return false }

func (s repeatingSource) Receive(ctx context.Context) (ack.Delivery, error) {
	select {
	case delay := <-s.delays:
		if err := work(ctx, delay); err != nil {
			return nil, err
		}
		return s, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s repeatingSource) Message() ack.Message               { return s.message }
func (repeatingSource) Ack(context.Context) (bool, error)    { return false, nil }
func (repeatingSource) Extend(context.Context) error         { return nil }
func (repeatingSource) Reject(context.Context, string) error { return nil }

func (s repeatingSource) Nack(_ context.Context, _ string, delay time.Duration) error {
	s.delays <- delay
	return nil
}

// runGate gives one message to a gate, which stops with the test. Its look-up never finds an effect.
func runGate(t *testing.T, db *memory.Store, handle ack.Handler) {
	source := repeatingSource{ack.Message{ID: "1", Key: "1", PublishedAt: time.Now()}, make(chan time.Duration, 1)}
	source.delays <- 0
	gate, err := ack.NewGate(db, ack.Contract{
		Version: 1, OperationScope: "payments", RequiredEffect: "a charge", Effect: ack.ExternalWithKey, EvidenceSource: "the bank",
		Lookup:    func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{Absent: true}, nil },
		Lease:     ack.LeasePolicy{Extend: true, Cap: time.Hour},
		Retry:     ack.RetryPolicy{AttemptLimit: 100},
		Retention: ack.Retention{Redelivery: 7 * 24 * time.Hour, Evidence: 30 * 24 * time.Hour},
	}, ack.Options{Logger: quiet})
	require.NoError(t, err)
	stopped := make(chan error, 1)
	go func() { stopped <- gate.Run(t.Context(), source, handle) }()
	t.Cleanup(func() { assert.ErrorIs(t, <-stopped, context.Canceled) })
}

func TestGateThatKeepsFailingRaisesTheAlarm(t *testing.T) {
	for _, failure := range []error{ack.NotReached(errors.New("connection refused")), errors.New("a timeout")} {
		inVirtualTime(t, func(t *testing.T, db *memory.Store) {
			runGate(t, db, func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{}, failure })
			time.Sleep(9 * time.Minute)
			assert.False(t, isAlarmRed(t, db), failure)
			for range 20 {
				time.Sleep(2 * time.Minute)
				assert.True(t, isAlarmRed(t, db), failure)
			}
		})
	}
}

func TestLongAttemptOfAGateRaisesNoAlarm(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, db *memory.Store) {
		runGate(t, db, func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
			for a.Number > 1 && work(ctx, 5*time.Second) == nil {
				a.Progress()
			}
			return ack.Evidence{}, ack.NotDone(errors.New("status 429"))
		})
		time.Sleep(20 * time.Minute)
		assert.False(t, isAlarmRed(t, db))
	})
}
