package ack_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// deliverOnce hands message "a" to a gate, and returns what the broker was told.
func deliverOnce(t *testing.T, l ack.Ledger, c ack.Contract, handle ack.Handler) string {
	t.Helper()
	b := newBroker(message("a", ""))
	g, err := ack.NewGate(l, c, ack.Options{})
	require.NoError(t, err)
	require.ErrorIs(t, g.Run(t.Context(), &firstOnly{broker: b}, handle), countersign.ErrClosed)
	return strings.Join(b.told["a"], " ")
}

// firstOnly ends after the first delivery, however soon that is given back.
type firstOnly struct {
	*broker
	ended bool
}

func (s *firstOnly) Receive(ctx context.Context) (ack.Delivery, error) {
	if s.ended {
		return nil, countersign.ErrClosed
	}
	s.ended = true
	return s.broker.Receive(ctx)
}

func recordOfA(t *testing.T, l ack.Ledger) ack.Record {
	t.Helper()
	r, err := l.GetEvidence(t.Context(), "shop/payments:a")
	require.NoError(t, err)
	return r
}

func reviewedPayments() ack.Contract {
	c := payments()
	c.Effect = ack.ExternalWithoutLookup
	c.Reviewer = "ann"
	c.Retry.RepeatLost = false
	return c
}

func loseAnswer(context.Context, *ack.Attempt) (ack.Evidence, error) {
	return ack.Evidence{}, errors.New("timeout")
}

func TestRefusedFirstCallChangesTheKey(t *testing.T) {
	db := memory.New()
	keys := map[string]bool{}
	for range 2 {
		deliverOnce(t, db, payments(), func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
			keys[a.ProviderKey] = true
			return ack.Evidence{}, ack.NotDone(errors.New("too many requests"))
		})
	}
	assert.Len(t, keys, 2)
}

func TestLateEvidenceIsStoredUnlessTakenOver(t *testing.T) {
	for takenOver, want := range map[bool]string{false: "ack", true: "nack"} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			answered := make(chan struct{})
			assert.Empty(t, deliverOnce(t, db, reviewedPayments(), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
				<-answered
				return ack.Evidence{ID: "charge"}, nil
			}))
			time.Sleep(time.Hour)
			if takenOver {
				deliverOnce(t, db, reviewedPayments(), loseAnswer)
			}
			close(answered)
			synctest.Wait()
			assert.Equal(t, want, deliverOnce(t, db, reviewedPayments(), loseAnswer))
			assert.Equal(t, 1, recordOfA(t, db).Attempts)
		})
	}
}

func TestRunningGateListsADeadWorkersCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		req := ack.AdmitDelivery{Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: 90 * time.Second}}
		for i := range ack.MaxPageLimit { // so that the call is on the second page
			req.Key = fmt.Sprint("shop/payments:", i)
			_, err := db.AdmitDelivery(t.Context(), req)
			require.NoError(t, err)
		}
		req.Key = "shop/payments:a"
		req.Owner = "dead"
		req.Attempt = "dead"
		_, err := db.AdmitDelivery(t.Context(), req)
		require.NoError(t, err)
		soon(t, db, reviewedPayments(), newBroker(), 2*ack.DefaultReconcileEvery+time.Second, loseAnswer)
		assert.Equal(t, ack.EffectIndeterminate, recordOfA(t, db).State)
	})
}

func TestOperatorSettlesACallThatCouldBeRepeated(t *testing.T) {
	db := memory.New()
	deliverOnce(t, db, payments(), loseAnswer)
	_, err := ack.Resolve(t.Context(), db, ack.Resolution{Record: recordOfA(t, db), Operator: "ann", Evidence: "charge"})
	require.NoError(t, err)
	assert.Equal(t, "ack", deliverOnce(t, db, payments(), loseAnswer))
}

func TestLookupSaysNothingAboutALaterAttempt(t *testing.T) {
	for _, repeated := range []bool{false, true} {
		db := memory.New()
		deliverOnce(t, db, payments(), loseAnswer)
		c := payments()
		c.Lookup = func(context.Context, ack.Record) (ack.Finding, error) {
			if repeated {
				deliverOnce(t, db, payments(), loseAnswer)
			}
			return ack.Finding{Absent: true}, nil
		}
		g, err := ack.NewGate(db, c, ack.Options{})
		require.NoError(t, err)
		_, err = g.Reconcile(t.Context())
		require.NoError(t, err)
		assert.Equal(t, repeated, recordOfA(t, db).Unanswered)
	}
}
