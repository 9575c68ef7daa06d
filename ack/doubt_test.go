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
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// deliverOnce hands message "a" to a gate, and returns what the broker was told.
func deliverOnce(t *testing.T, l ack.Ledger, c ack.Contract, handle ack.Handler) string {
	t.Helper()
	b := newBroker(message("a", ""))
	b.once = true
	g, err := ack.NewGate(l, c, ack.Options{})
	require.NoError(t, err)
	require.ErrorIs(t, g.Run(t.Context(), b, handle), countersign.ErrClosed)
	return strings.Join(b.told["a"], " ")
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
	tier.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		req := ack.AdmitDelivery{Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: 90 * time.Second}}
		for i := range 10 * ack.MaxPageLimit { // so that the second round finds the call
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

// lateAdmissions loses the first answer to an admission. The repetition comes after the reservation has ended.
type lateAdmissions struct {
	*memory.Store
	lost bool
}

func (l *lateAdmissions) AdmitDelivery(ctx context.Context, req ack.AdmitDelivery) (ack.Admitted, error) {
	res, err := l.Store.AdmitDelivery(ctx, req)
	if l.lost {
		return res, err
	}
	l.lost = true
	time.Sleep(ack.DefaultLease)
	return ack.Admitted{}, &ack.UnknownOutcomeError{Key: req.Key, Err: errors.New("connection lost")}
}

func thumbnails() ack.Contract {
	c := orders()
	c.Effect = ack.Reproducible
	c.OutputVersion = func(ack.Message) (uint64, error) { return 1, nil }
	c.MaxInputAge = day
	return c
}

func TestHarmlessAttemptIsNeverInDoubt(t *testing.T) {
	for _, c := range []ack.Contract{thumbnails(), outbox(ack.Finding{})} {
		synctest.Test(t, func(t *testing.T) {
			db := &lateAdmissions{Store: memory.New()}
			assert.Equal(t, "nack", deliverOnce(t, db, c, loseAnswer))
			r := recordOfA(t, db)
			assert.Equal(t, ack.Reserved, r.State)
			assert.Zero(t, r.Attempts, "the handler was not called")
		})
	}
}

// An older release can leave a harmless attempt indeterminate.
func TestHarmlessAttemptNeedsNoOperator(t *testing.T) {
	db := memory.New()
	_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{
		Key: "shop/payments:a", Delivery: "d", Fingerprints: []ack.Fingerprint{ack.FingerprintOf(1, "")}, Owner: "w", Attempt: "w",
		Terms: ack.Terms{Effect: ack.Reproducible, Lease: time.Minute}, Steps: []ack.Step{{Event: ack.ResponseLost}, {Event: ack.GiveBack}},
	})
	require.NoError(t, err)
	for _, want := range []string{"nack", "ack"} {
		assert.Equal(t, want, deliverOnce(t, db, thumbnails(), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{ID: "thumbnail"}, nil
		}))
	}
}

// In a real outage, the look-up fails together with the call.
func TestCallIsRepeatedOnlyAfterALookUpHasSucceeded(t *testing.T) {
	errDown := errors.New("status 503")
	type answer struct {
		finding ack.Finding
		err     error
	}
	for name, c := range map[string]struct {
		lookUps []answer // the answer during each delivery after the first
		calls   int
		state   ack.State
	}{
		"the outage ends":         {[]answer{{err: errDown}, {}}, 2, ack.Acknowledged},
		"the first call was made": {[]answer{{err: errDown}, {finding: ack.Finding{Evidence: "charge"}}}, 1, ack.Acknowledged},
		"the outage lasts":        {[]answer{{err: errDown}, {err: errDown}, {}}, 1, ack.EffectIndeterminate},
	} {
		t.Run(name, func(t *testing.T) {
			db := memory.New()
			current := answer{err: errDown}
			contract := payments()
			contract.Retry = ack.RetryPolicy{AttemptLimit: 3, RepeatLost: true}
			contract.Lookup = func(context.Context, ack.Record) (ack.Finding, error) { return current.finding, current.err }
			keys := map[string]int{}
			charge := func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
				keys[a.ProviderKey]++
				return ack.Evidence{ID: "charge"}, current.err
			}
			deliverOnce(t, db, contract, charge)
			for _, current = range c.lookUps {
				deliverOnce(t, db, contract, charge)
			}
			r := recordOfA(t, db)
			assert.Equal(t, c.state, r.State)
			assert.Equal(t, map[string]int{r.ProviderKey: c.calls}, keys)
		})
	}
}
