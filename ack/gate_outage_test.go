package ack_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// stateAfterOutage lets the database fail during the first attempt for the message "a". It returns the state of that
// message when the gate must have resumed.
func stateAfterOutage(t *testing.T, source ack.Source, contract ack.Contract, outage time.Duration) ack.State {
	t.Helper()
	db := newStore()
	ledger := failingLedger{db, sync.OnceFunc(func() { db.down.Store(true) })}
	g, err := ack.NewGate(ledger, contract, ack.Options{Logger: quiet})
	require.NoError(t, err)
	startConsumer(t, func(ctx context.Context) error {
		return g.Run(ctx, source, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{ID: "charge"}, nil
		})
	})
	time.Sleep(outage)
	db.down.Store(false)
	time.Sleep(resumesWithin)
	record, err := db.GetEvidence(t.Context(), "shop/payments:a")
	require.NoError(t, err)
	return record.State
}

func TestGateResumesSoonAfterAnOutageThatBeginsInAnAttempt(t *testing.T) {
	for _, c := range []struct{ lease, outage time.Duration }{
		{ack.DefaultLease, 31 * time.Second},
		{10 * time.Minute, 31 * time.Second},
		{time.Hour, 54 * time.Minute},
		{time.Hour, 59 * time.Minute},
		{time.Hour, 61 * time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newLeasingBroker(&leasingBroker{retention: day}) // so the gate extends the delivery
			b.send("", "a")
			contract := payments()
			contract.Lease.Length = c.lease
			assert.Equal(t, ack.Acknowledged, stateAfterOutage(t, b, contract, c.outage), "a lease of %v, after %v", c.lease, c.outage)
		})
	}
}

// A patientSource waits five minutes for each answer, like a JetStream consumer with that AckWait.
type patientSource struct{ *leasingBroker }

func (s patientSource) Receive(ctx context.Context) (ack.Delivery, error) {
	d, err := s.leasingBroker.Receive(ctx)
	if err != nil {
		return nil, err
	}
	leased := d.(*leasedDelivery)
	leased.message.Deadline = time.Now().Add(5 * time.Minute)
	s.change(func() { leased.stored.visibleAt = leased.message.Deadline })
	return leased, nil
}

func TestGateDoesNotWaitForTheBrokersTimeoutAfterAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{})
		b.send("", "a")
		assert.Equal(t, ack.Acknowledged, stateAfterOutage(t, patientSource{b}, payments(), time.Minute))
	})
}

func TestOutageInTheLastAttemptOfAGateLosesNoMessageInSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newLeasingBroker(&leasingBroker{keeper: ack.KeptByBroker})
		b.send("", "a")
		db := newStore()
		contract := payments()
		contract.Effect = ack.LocalAtomic
		contract.Retry = ack.RetryPolicy{AttemptLimit: 3}
		g, err := ack.NewGate(failingLedger{db, func() {}}, contract, ack.Options{Logger: quiet})
		require.NoError(t, err)
		beginOutage := sync.OnceFunc(func() { db.down.Store(true) })
		charge := ack.Atomic(db, func(context.Context, *memory.Tx, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{ID: "charge"}, nil
		})
		startConsumer(t, func(ctx context.Context) error {
			return g.Run(ctx, b, func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
				if a.Number < 3 {
					return ack.Evidence{}, errors.New("not yet")
				}
				beginOutage()
				return charge(ctx, a)
			})
		})
		time.Sleep(2 * time.Minute)
		db.down.Store(false)
		time.Sleep(resumesWithin)
		record, err := db.GetEvidence(t.Context(), "shop/payments:a")
		require.NoError(t, err)
		if record.State != ack.Acknowledged {
			health := httptest.NewRecorder()
			alerts := observe.New(db.Store, observe.Options{}).Handler(observe.Limits{Stuck: true})
			alerts.ServeHTTP(health, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
			assert.Equal(t, http.StatusServiceUnavailable, health.Code, "it was given up: %s", record.Reason)
		}
	})
}
