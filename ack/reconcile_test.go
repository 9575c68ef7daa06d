package ack_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A listingLedger counts the records that it lists.
type listingLedger struct {
	ack.Ledger
	listed atomic.Int64
	change func(req *ack.ListEvidence) error // what a user's wrapper does to a request; can be nil
}

func (l *listingLedger) ListEvidence(ctx context.Context, req ack.ListEvidence) (ack.Page, error) {
	if l.change != nil {
		if err := l.change(&req); err != nil {
			return ack.Page{}, err
		}
	}
	page, err := l.Ledger.ListEvidence(ctx, req)
	l.listed.Add(int64(len(page.Records)))
	return page, err
}

// The steps that follow the first call for a message. Without any, the call stays open.
var (
	stepsOfRetry   = []ack.Step{{Event: ack.Denied}, {Event: ack.GiveBack}}
	stepsOfHandoff = []ack.Step{{Event: ack.Intent, Value: "handoff"}}
	stepsOfFailure = []ack.Step{{Event: ack.GiveUp}}
	stepsOfSuccess = []ack.Step{
		{Event: ack.Evidenced, Value: "charge"}, {Event: ack.LocalCommitted, Value: "charge"},
		{Event: ack.Acknowledging}, {Event: ack.AcknowledgmentConfirmed},
	}
)

// addRecords stores count records whose keys begin with prefix. Their reservations last a second.
func addRecords(t *testing.T, l ack.Ledger, prefix string, count int, steps []ack.Step) {
	t.Helper()
	for n := range count {
		_, err := l.AdmitDelivery(t.Context(), ack.AdmitDelivery{
			Key: fmt.Sprint(prefix, n), Delivery: "d", Owner: "w", Attempt: "w", Steps: steps,
			Fingerprints: []ack.Fingerprint{ack.FingerprintOf(1, "")},
			Terms:        ack.Terms{Version: 1, Effect: ack.ExternalWithKey, Lease: time.Second},
		})
		require.NoError(t, err)
	}
}

// newFindingGate returns a gate whose look-up finds every charge.
func newFindingGate(t *testing.T, l ack.Ledger) *ack.Gate {
	t.Helper()
	contract := payments()
	contract.Lookup = func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{Evidence: "charge"}, nil }
	g, err := ack.NewGate(l, contract, ack.Options{Logger: quiet})
	require.NoError(t, err)
	return g
}

func TestIdleGateReadsNoFinishedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &listingLedger{Ledger: adapter.Of(memory.New())}
		addRecords(t, l, "shop/payments:done-", 20, stepsOfSuccess)
		addRecords(t, l, "shop/payments:unconfirmed-", 20, stepsOfSuccess[:3])
		addRecords(t, l, "shop/payments:failed-", 20, stepsOfFailure)
		g := newFindingGate(t, l)
		startConsumer(t, func(ctx context.Context) error { return g.Run(ctx, newTimedSource(0), loseAnswer) })
		time.Sleep(5*ack.DefaultReconcileEvery + time.Second)
		assert.Zero(t, l.listed.Load())

		addRecords(t, l, "shop/payments:open-", 1, nil)
		time.Sleep(ack.DefaultReconcileEvery)
		assert.EqualValues(t, 1, l.listed.Load())
		record, err := l.GetEvidence(t.Context(), "shop/payments:open-0")
		require.NoError(t, err)
		assert.Equal(t, ack.EffectConfirmed, record.State)
	})
}

// Whether it can use the list of waiting records or has to scan, the reconciler finds what is open in its scope, and
// nothing else. Of the backlog of another scope, it reads at most a page of the list and a page of the scan.
func TestReconcilerFindsOpenRecordsWithAndWithoutTheListOfWaitingOnes(t *testing.T) {
	dropWaiting := func(req *ack.ListEvidence) error {
		req.Waiting = false
		return nil
	}
	refuseWaiting := func(req *ack.ListEvidence) error {
		if req.Waiting {
			return errors.New("the request names no scope")
		}
		return nil
	}
	for name, c := range map[string]struct {
		backlog int // of another scope; it is older than the open records
		change  func(req *ack.ListEvidence) error
	}{
		"short list":                {backlog: 1},
		"long list":                 {backlog: 3 * ack.MaxPageLimit},
		"wrapper drops the field":   {backlog: 1, change: dropWaiting},
		"wrapper refuses that list": {backlog: 1, change: refuseWaiting},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &listingLedger{Ledger: adapter.Of(memory.New()), change: c.change}
				addRecords(t, l, "shop/refunds:", c.backlog, nil)
				addRecords(t, l, "shop/invoices:", 1, nil)
				time.Sleep(time.Minute)
				addRecords(t, l, "shop/payments:call-", 2, nil)
				addRecords(t, l, "shop/payments:handoff-", 1, stepsOfHandoff)
				addRecords(t, l, "shop/payments:retry-", 1, stepsOfRetry)
				time.Sleep(time.Minute)
				addRecords(t, l, "shop/payments:held-", 1, nil)

				reconciled, err := newFindingGate(t, l).Reconcile(t.Context())
				require.NoError(t, err)
				assert.Equal(t, ack.Reconciled{Found: 3}, reconciled)
				assert.LessOrEqual(t, l.listed.Load(), int64(2*ack.MaxPageLimit))
			})
		})
	}
}

// Version 1 of a contract has made a call without a key, and version 2 has a look-up.
func TestNewLookUpOnlyConfirmsACallWithoutAKey(t *testing.T) {
	origins := map[string]func(t *testing.T, l ack.Ledger){
		"lost answer": func(t *testing.T, l ack.Ledger) { deliverOnce(t, l, reviewedPayments(), loseAnswer) },
		"dead worker": func(t *testing.T, l ack.Ledger) {
			_, err := l.AdmitDelivery(t.Context(), ack.AdmitDelivery{
				Key: "shop/payments:a", Delivery: "d", Owner: "w", Attempt: "w",
				Fingerprints: []ack.Fingerprint{ack.FingerprintOf(1, "")},
				Terms:        ack.Terms{Version: 1, Effect: ack.ExternalWithoutLookup, Lease: time.Second},
			})
			require.NoError(t, err)
			time.Sleep(time.Minute)
		},
	}
	paths := map[string]func(t *testing.T, l ack.Ledger, c ack.Contract){
		"delivery": func(t *testing.T, l ack.Ledger, c ack.Contract) {
			deliverOnce(t, l, c, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
				t.Error("the call was repeated")
				return ack.Evidence{}, nil
			})
		},
		"reconciler": func(t *testing.T, l ack.Ledger, c ack.Contract) {
			g, err := ack.NewGate(l, c, ack.Options{Logger: quiet})
			require.NoError(t, err)
			_, err = g.Reconcile(t.Context())
			require.NoError(t, err)
		},
	}
	for origin, makeCall := range origins {
		for path, lookUp := range paths {
			t.Run(origin+"/"+path, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					db := memory.New()
					makeCall(t, db)
					finding := ack.Finding{Absent: true}
					next := payments()
					next.Version = 2
					next.Lookup = func(_ context.Context, r ack.Record) (ack.Finding, error) {
						assert.Len(t, r.ProviderKey, len(r.NextProviderKey()))
						assert.NotEqual(t, r.NextProviderKey(), r.ProviderKey)
						return finding, nil
					}
					lookUp(t, db, next)
					assert.Equal(t, ack.EffectIndeterminate, recordOfA(t, db).State)
					assert.Empty(t, recordOfA(t, db).ProviderKey)

					finding = ack.Finding{Evidence: "charge of the order"}
					lookUp(t, db, next)
					assert.Equal(t, finding.Evidence, recordOfA(t, db).Evidence)
				})
			})
		}
	}
}

// After an operator's decision, the next call has a key, so the look-up decides about that one.
func TestNewLookUpDecidesTheCallAfterOneWithoutAKey(t *testing.T) {
	db := memory.New()
	deliverOnce(t, db, reviewedPayments(), loseAnswer)
	_, err := ack.Resolve(t.Context(), db, ack.Resolution{Record: recordOfA(t, db), Operator: "ann", Absent: true})
	require.NoError(t, err)
	var sent, asked string
	next := payments()
	next.Version = 2
	next.Lookup = func(_ context.Context, r ack.Record) (ack.Finding, error) {
		asked = r.ProviderKey
		return ack.Finding{Absent: true}, nil
	}
	deliverOnce(t, db, next, func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		sent = a.ProviderKey
		return loseAnswer(ctx, a)
	})
	assert.NotEmpty(t, sent)
	assert.Equal(t, sent, asked)
	assert.True(t, recordOfA(t, db).Denied)
}
