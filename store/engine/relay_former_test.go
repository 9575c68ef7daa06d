package engine_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
)

// A formerOutbox is a store with rows as format 7 has left them.
type formerOutbox struct {
	*testing.T
	db driver.Driver
}

// failingAfter is a driver whose transactions fail once some have committed, like those of a process that was killed.
type failingAfter struct {
	driver.Driver
	left int
}

func (d *failingAfter) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if d.left--; d.left < 0 {
		return &store.UnavailableError{Reason: "killed"}
	}
	return d.Driver.Transact(ctx, body)
}

// newFormerOutbox has more than a page of waiting keys, and a key in each other state. Its clock is that of the test.
func newFormerOutbox(t *testing.T) formerOutbox {
	const waitingKeys = 600
	now := time.Now()
	owners, effects := table.Insert(schema.OwnerTable), table.Insert(schema.OutboxTable)
	snapshots, receipts := table.Insert(schema.SnapshotTable), table.Insert(schema.ReceiptTable)
	marks, leases := table.Insert(schema.FormerMarkTable), table.Insert(schema.FormerLeaseTable)
	add := func(key string, lease relayrules.OwnerLease, phases ...schema.EffectPhase) int64 {
		owner := schema.OwnerRow{Key: int64(owners.Rows.Len() + 1), ID: relay.OwnerOfKey(key), Mode: 2, Moved: schema.FormerlyReserved}
		for _, phase := range phases {
			owner.Position++
			e := durable.Effect{ID: fmt.Sprint(owner.Position), Kind: "mail", AcceptedAt: owner.Position, Payload: schema.EmptyPayload()}
			row := schema.EffectRow{Owner: owner.Key, Effect: e, Phase: phase, CommittedAt: now}
			switch phase {
			case 0:
				row.ReceiptID = e.ID
				receipt := durable.Receipt{ID: e.ID, EffectID: e.ID, Outcome: durable.Applied, RecordedAt: e.AcceptedAt, Payload: e.Payload}
				receipts.Add(schema.ReceiptRow{Owner: owner.Key, Receipt: receipt, CommittedAt: now})
			case schema.EffectDelayed:
				row.NotBefore = now.Add(2 * time.Hour)
				marks.Add(schema.TimerOf(owner.Key, row.Effect))
			}
			effects.Add(row)
		}
		owners.Add(owner)
		snapshots.Add(schema.RecordRow{Owner: owner.Key, Record: durable.Record{Position: owner.Position, Payload: schema.EmptyPayload()}, CommittedAt: now})
		if lease.Kind = "mail"; lease.Epoch > 0 {
			leases.Add(schema.FormerLeaseRow{Owner: owner.Key, OwnerLease: lease})
		} else {
			marks.Add(schema.TimerRow{Kind: "mail", At: now.UnixMicro(), Owner: owner.Key})
		}
		return owner.Key
	}
	const queued = schema.EffectQueued
	for n := range waitingKeys {
		add(fmt.Sprint("waiting ", n), relayrules.OwnerLease{}, queued)
	}
	add("published", relayrules.OwnerLease{Epoch: 1}, 0)
	add("timer", relayrules.OwnerLease{Epoch: 1}, schema.EffectDelayed)
	add("leased", relayrules.OwnerLease{Epoch: 1, At: now.Add(time.Minute), Relay: "old", EffectID: "1", Attempts: 1, Given: 2}, queued, queued)
	add("retrying", relayrules.OwnerLease{Epoch: 1, At: now.Add(time.Hour), EffectID: "2", Attempts: 7, LastError: "down", Through: 2}, 0, queued)
	parkedKey := add("parked", relayrules.OwnerLease{Epoch: 1, At: now, EffectID: "1", Attempts: 1, Through: 1}, schema.EffectParked, queued)
	parked := table.Insert(schema.ParkedTable, schema.ParkedRow{Owner: parkedKey, Effect: "1", ParkedAt: now, Error: "too large"})
	properties := table.Put(schema.PropertyTable, schema.PropertyRow{Name: schema.IDProperty, Value: "id"}, schema.PropertyRow{Name: "backfill", Value: `{"part":7}`})

	o := formerOutbox{t, engine.DriverOf(memory.New().Store)}
	require.NoError(t, o.db.Transact(t.Context(), func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, owners.Write, effects.Write, snapshots.Write, receipts.Write, marks.Write, leases.Write, parked.Write, properties.Write)
	}))
	return o
}

// publish publishes all that is due, and describes what was not among the waiting keys.
func (o formerOutbox) publish(db engine.Store) (waiting int, others []string) {
	for {
		claimed, err := db.ClaimEffects(o.Context(), relay.ClaimEffects{Relay: "r", Owners: relay.MaxOwners})
		require.NoError(o, err)
		if len(claimed) == 0 {
			return waiting, others
		}
		for _, c := range claimed {
			p := c.Publications[0]
			if strings.HasPrefix(p.Key(), "waiting") {
				waiting++
			} else {
				others = append(others, fmt.Sprint(p.Key(), " ", p.Effect.ID, ", attempt ", p.Attempt, ", repeated ", p.Repeated))
			}
			_, err := db.SettleEffects(o.Context(), relay.SettleEffects{Lease: c.Lease, Results: []relay.Result{{EffectID: p.Effect.ID, Outcome: durable.Applied}}})
			require.NoError(o, err)
		}
	}
}

// expectWork checks that a converted store goes on where format 7 has stopped.
func (o formerOutbox) expectWork(db engine.Store) {
	waiting, others := o.publish(db)
	assert.Equal(o, 600, waiting)
	assert.Equal(o, []string{"parked 2, attempt 1, repeated false"}, others, "what was parked before holds no key")
	for _, want := range [][]string{
		{"leased 1, attempt 2, repeated true", "leased 2, attempt 1, repeated true"},
		{"retrying 2, attempt 8, repeated true"},
		{"timer 1, attempt 1, repeated false"},
	} {
		time.Sleep(50 * time.Minute)
		_, others := o.publish(db)
		assert.Equal(o, want, others)
	}
	found, err := db.ListEffects(o.Context(), relay.ListEffects{Owner: relay.OwnerOfKey("retrying")})
	require.NoError(o, err)
	for _, e := range found {
		assert.NotNil(o, e.Receipt, "old receipts have rows, and new ones don't")
	}
	violations, err := storeadmin.Verify(o.Context(), db, nil)
	require.NoError(o, err)
	assert.Empty(o, violations)
	time.Sleep(2 * time.Hour)
	pruned, err := retention.PruneAll(o.Context(), db, retention.Policy{Effects: time.Hour}, nil)
	require.NoError(o, err)
	assert.Equal(o, 607, pruned.Effects)
	for _, t := range []*driver.Table{&schema.ReceiptTable.Table, &schema.TimerTable.Table, &schema.FormerMarkTable.Table, &schema.FormerLeaseTable.Table} {
		for range table.Rows(o.Context(), engine.DriverOf(db), t) {
			require.Fail(o, "a row is left", t.Name)
		}
	}
}

func TestBackfillKeepsTheWorkOfRelaysWhereverItIsKilled(t *testing.T) {
	for commits, isWhole := 0, false; !isWhole; commits++ {
		synctest.Test(t, func(t *testing.T) {
			o := newFormerOutbox(t)
			killed := engine.New(&failingAfter{o.db, commits}, engine.Options{BusyTimeout: time.Minute})
			isWhole = engine.Initialise(t.Context(), killed) == nil
			db := engine.New(o.db, engine.Options{BusyTimeout: time.Minute})
			require.NoError(t, engine.Initialise(t.Context(), db))
			o.expectWork(db)
		})
	}
}
