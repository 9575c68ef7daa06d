package ack_test

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A troubledStore loses the reply of its first claim, and begins no transaction until a time.
type troubledStore struct {
	*memory.Store
	until   time.Time
	hasLost atomic.Bool
	refused atomic.Int32
}

func (s *troubledStore) ClaimOccurrences(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	claimed, err := s.Store.ClaimOccurrences(ctx, req)
	if !s.hasLost.Swap(true) {
		return nil, &occurrence.UnknownOutcomeError{Op: "claim", Err: errors.New("connection reset")}
	}
	return claimed, err
}

func (s *troubledStore) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	if time.Now().Before(s.until) {
		s.refused.Add(1)
		return &store.UnavailableError{Reason: "too many connections"}
	}
	return s.Store.InTx(ctx, body)
}

func TestJobThatAConsumerCannotBeginLosesNoAttempt(t *testing.T) {
	o := ack.Options{Logger: slog.New(slog.DiscardHandler)}
	for name, consume := range map[string]func(ctx context.Context, db *troubledStore) error{
		"once": func(ctx context.Context, db *troubledStore) error {
			return ack.Once(ctx, ack.Jobs(db, countersign.Scope{}), db, "charge", func(context.Context, *memory.Tx, ack.Message) (int, error) { return 0, nil }, o)
		},
		"gate": func(ctx context.Context, db *troubledStore) error {
			g, err := ack.NewGate(db, orders(), o)
			if err != nil {
				return err
			}
			return g.Run(ctx, ack.Jobs(db, countersign.Scope{}), ack.Atomic(db, func(context.Context, *memory.Tx, *ack.Attempt) (ack.Evidence, error) {
				return ack.Evidence{ID: "row"}, nil
			}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := &troubledStore{Store: memory.New(), until: time.Now().Add(10 * time.Minute)}
				job := occurrence.Define[int]("charge", occurrence.JobOptions{Attempts: 1})
				_, err := job.Record(t.Context(), db.Store, 1, &occurrence.RecordOptions{ID: "a"})
				require.NoError(t, err)
				require.NoError(t, occurrence.Configure(t.Context(), db.Store, occurrence.ConfigureTrigger{Trigger: "charge", AttemptLimit: 1}))
				for range occurrence.MaxPostponements { // so that a further one would count
					claimed, err := db.Store.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "w"})
					require.NoError(t, err)
					_, err = db.ReleaseOccurrence(t.Context(), occurrence.ReleaseOccurrence{Scope: claimed[0].Scope, Lease: claimed[0].Lease, Delay: time.Millisecond})
					require.NoError(t, err)
					time.Sleep(time.Millisecond)
				}
				ctx, stop := context.WithTimeout(t.Context(), 25*time.Minute)
				defer stop()
				require.ErrorIs(t, consume(ctx, db), context.DeadlineExceeded)

				stored, err := job.Ref("a").Read(t.Context(), db.Store)
				require.NoError(t, err)
				assert.Equal(t, occurrence.Completed, stored.State, stored.LastError)
				assert.Positive(t, db.refused.Load())
				assert.Less(t, db.refused.Load(), int32(50), "the job does not back off")
			})
		})
	}
}
