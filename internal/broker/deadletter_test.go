package broker_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var errTooLarge = errors.New("too large")

// A refusingSource delivers one message, which its dead-letter destination refuses. It is its own delivery.
type refusingSource struct {
	ack.Delivery
	beforeReject func()
	rejected     chan error // gets the result of Reject
	isDelivered  bool
}

func (*refusingSource) Confirms() bool { return false }

func (s *refusingSource) Receive(ctx context.Context) (ack.Delivery, error) {
	if s.isDelivered {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	s.isDelivered = true
	return s, nil
}

func (*refusingSource) Message() ack.Message {
	return ack.Message{ID: "1", Key: "a", Payload: []byte("body"), ReceiveCount: 1, PublishedAt: time.Now(), Keeper: ack.KeptByBroker}
}

func (s *refusingSource) Reject(ctx context.Context, _ string) error {
	s.beforeReject()
	err := broker.KeepInStore(ctx, errTooLarge)
	s.rejected <- err
	return err
}

func TestStoreKeepsWhatTheDestinationRefuses(t *testing.T) {
	options := ack.Options{AttemptLimit: 1, Logger: slog.New(slog.DiscardHandler)}
	failure := errors.New("on purpose")
	consumers := map[string]func(ctx context.Context, s ack.Source, db *memory.Store) error{
		"once": func(ctx context.Context, s ack.Source, db *memory.Store) error {
			return ack.Once(ctx, s, db, "shop", func(context.Context, *memory.Tx, ack.Message) (bool, error) { return false, failure }, options)
		},
		"gate": func(ctx context.Context, s ack.Source, db *memory.Store) error {
			gate, err := ack.NewGate(db, ack.Contract{
				Version: 1, OperationScope: "shop", RequiredEffect: "a charge", Effect: ack.ExternalWithKey, EvidenceSource: "the provider",
				Retry:     ack.RetryPolicy{AttemptLimit: 1},
				Retention: ack.Retention{Redelivery: time.Hour, Evidence: 24 * time.Hour},
				Lookup:    func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{Absent: true}, nil },
			}, options)
			if err != nil {
				return err
			}
			return gate.Run(ctx, s, func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{}, ack.Never(failure) })
		},
	}
	for name, consume := range consumers {
		// reject returns the result of the first Reject.
		reject := func(t *testing.T, db *memory.Store, beforeReject func()) error {
			ctx, stop := context.WithCancel(t.Context())
			source := &refusingSource{beforeReject: beforeReject, rejected: make(chan error, 1)}
			ended := make(chan error)
			go func() { ended <- consume(ctx, source, db) }()
			synctest.Wait()
			stop()
			require.Error(t, <-ended)
			require.Len(t, source.rejected, 1)
			return <-source.rejected
		}
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				defer db.Close()
				require.NoError(t, reject(t, db, func() {}))
				letters, err := ops.ReadDeadLetters(t.Context(), db, countersign.NewSubject(countersign.DeliverySubject, "shop:a"))
				require.NoError(t, err)
				require.Len(t, letters, 1)
				assert.Equal(t, "body", string(letters[0].Body))
				assert.False(t, letters[0].Provisional)
			})
		})
		t.Run(name+" without its database", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				assert.ErrorIs(t, reject(t, db, func() { _ = db.Close() }), errTooLarge, "the message must stay at its broker")
			})
		})
	}
}

func TestRefusalStaysWithoutAStore(t *testing.T) {
	assert.ErrorIs(t, broker.KeepInStore(t.Context(), errTooLarge), errTooLarge)
}
