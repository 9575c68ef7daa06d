package engine_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An older release makes no entry for a delivery that it begins, and leaves the entry of one that it finishes.
func TestReconcilerRepairsTheIndexOfWaitingDeliveries(t *testing.T) {
	ctx := t.Context()
	db := memory.New()
	for key, steps := range map[string][]ack.Step{"pay:begun": nil, "pay:finished": {{Event: ack.GiveUp, Value: "no"}}} {
		terms := ack.Terms{Effect: ack.LocalAtomic, Lease: time.Minute}
		_, err := db.AdmitDelivery(ctx, ack.AdmitDelivery{Key: key, Delivery: "d", Owner: "w", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: terms, Steps: steps})
		require.NoError(t, err)
	}
	older := table.Update(schema.EvidenceTable, table.Setting(&schema.EvidenceTable.Table, "waiting_at"))
	older.Add(schema.EvidenceRow{Key: "pay:begun"})
	older.Add(schema.EvidenceRow{Key: "pay:finished", WaitingAt: time.UnixMicro(1)})
	require.NoError(t, engine.DriverOf(db.Store).Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, older.Write) }))

	page, err := db.ListEvidence(ctx, ack.ListEvidence{Waiting: true, Limit: 1})
	require.NoError(t, err)
	assert.Empty(t, page.Records)
	assert.NotEmpty(t, page.Next)
	violations, err := engine.Verify(ctx, db.Store, nil)
	require.NoError(t, err)
	assert.Empty(t, violations, "the index is only a hint")

	gate, err := ack.NewGate(db, ack.Contract{
		Version: 1, OperationScope: "pay", Effect: ack.LocalAtomic, RequiredEffect: "a row", EvidenceSource: "the database", Reviewer: "ann",
		Lease: ack.LeasePolicy{Length: time.Minute}, Retry: ack.RetryPolicy{AttemptLimit: 1}, Retention: ack.Retention{Redelivery: time.Hour},
	}, ack.Options{})
	require.NoError(t, err)
	_, err = gate.Reconcile(ctx)
	require.NoError(t, err)
	page, err = db.ListEvidence(ctx, ack.ListEvidence{Waiting: true, Limit: 2})
	require.NoError(t, err)
	assert.True(t, slices.EqualFunc(page.Records, []string{"pay:begun"}, func(r ack.Record, key string) bool { return r.Key == key }), "%+v", page)
	assert.Empty(t, page.Next)
}
