package engine_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A busyDriver lets others work before each read.
type busyDriver struct {
	driver.Driver
	work func()
}

func (d busyDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	d.work()
	return d.Driver.Read(ctx, reads...)
}

// busyService returns one round of work on every kind of record of [full].
func busyService(t *testing.T, db *memory.Store, prunes bool) func() {
	ctx := t.Context()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	ns := countersign.Namespace{EventStore: "shop", Name: "eu"}
	job := occurrence.Define[int]("busy", occurrence.JobOptions{Concurrency: 1000})
	position := uint64(3)
	return func() {
		id := fmt.Sprint("busy ", position)
		for owner, state := range map[string]durable.StateChange{"history": durable.Append(payload), "snapshot": durable.Replace(payload)} {
			_, err := db.CommitOwner(ctx, durable.Commit{
				Owner: owner, ExpectedPosition: position, Inbox: durable.Inbox{ID: id, PublishedAt: time.Now().Add(time.Microsecond)}, State: state,
				Latest: []durable.Latest{{Name: "l", Payload: payload}}, Effects: []durable.Intent{{ID: id, Payload: payload}, {ID: id + " timer", Payload: payload, NotBefore: time.Now().Add(time.Hour)}},
			})
			require.NoError(t, err)
			_, err = db.RecordReceipt(ctx, durable.RecordReceipt{Owner: owner, Receipt: durable.TerminalReceipt{ID: id, EffectID: id + " timer", Outcome: durable.Rejected, Payload: payload}})
			require.NoError(t, err)
		}
		position++
		claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		for _, c := range claimed {
			_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: c.Lease, Results: []relay.Result{{EffectID: c.Publications[0].Effect.ID, Outcome: durable.Applied}}})
			require.NoError(t, err)
		}
		require.NoError(t, projection.New(db, "p", func(string, durable.Record) (*proof.Fact, error) { return nil, nil }, projection.Options{}).CatchUp(ctx))
		event := eventlog.Event{Type: "a", Source: "busy", Content: fmt.Appendf(nil, `{"n":%q}`, id), Tags: []eventlog.Tag{{Value: id}}}
		_, err = db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: eventlog.Log(ns), Events: []eventlog.Event{event}})
		require.NoError(t, err)
		for _, o := range []occurrence.RecordOptions{{Scope: ns.Scope()}, {Scope: ns.Scope(), UniqueKey: "k", Replace: true, Delay: time.Hour}} {
			_, err = job.Record(ctx, db, 1, &o)
			require.NoError(t, err)
		}
		_, err = db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: ns.Scope(), Worker: "w", Triggers: []string{"busy"}, Definitions: map[string]occurrence.Definition{"busy": {LiveLeases: 10_000}}})
		require.NoError(t, err)
		if prunes {
			_, err = retention.PruneAll(ctx, db, retention.Policy{Inbox: 1, Effects: 1, Jobs: 1}, nil)
			require.NoError(t, err)
		}
	}
}

// verifyBusy verifies a store that works between the reads, and returns the rules that are broken.
func verifyBusy(t *testing.T, db *memory.Store, prunes bool) (rules []string) {
	work := busyService(t, db, prunes)
	random := rand.New(rand.NewPCG(1, 2))
	busy := busyDriver{engine.DriverOf(db.Store), func() {
		if random.IntN(4) == 0 {
			work()
		}
	}}
	found, err := storeadmin.Verify(t.Context(), engine.New(busy, engine.Options{}), nil)
	require.NoError(t, err)
	for _, v := range found {
		t.Log(v)
		rules = append(rules, v.Rule)
	}
	return rules
}

func TestVerifyAccusesNoBusyStore(t *testing.T) {
	assert.Empty(t, verifyBusy(t, full(t), false))
	assert.Empty(t, verifyBusy(t, full(t), true))
}

func TestVerifyKeepsTheDamageOfBusyRecords(t *testing.T) {
	db := full(t)
	damage(t, db, "receipts", nil, nil)
	damage(t, db, "inbox", values{"committed_through": int64(2)}, nil)
	damage(t, db, "latest_values", nil, values{"name": "other", "position": int64(1 << 40)})
	damage(t, db, "event_tags", nil, nil)
	damage(t, db, "claims", nil, nil)
	damage(t, db, "effect_receipts", values{"effect": "e"}, values{"last": int64(1 << 40)})
	damage(t, db, "occurrence_ids", nil, nil)
	damage(t, db, "checkpoints", values{"projection": "p", "owner_id": "history"}, values{"projection": "q", "through": int64(1 << 40)})
	want := []string{"receipt_missing", "inbox_missing", "latest_position", "event_tags", "claim_missing", "effect_receipt_events", "occurrence_ids", "checkpoint_past_owner"}
	assert.ElementsMatch(t, want, verifyBusy(t, db, false))
}

// A constraint that is younger than the events leaves the later holders of a value out of the index.
func TestVerifyAcceptsEveryIndexOfUniqueValues(t *testing.T) {
	tier.Slow(t)
	ctx := t.Context()
	log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})
	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 0))
		db := memory.New()
		types := []eventlog.EventType{{ID: "named", Schema: []byte("true")}, {ID: "closed", Schema: []byte("true")}}
		_, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: types})
		require.NoError(t, err)
		for step := range 40 {
			if step == int(seed) {
				_, err = db.RegisterConstraints(ctx, eventlog.RegisterConstraints{EventStore: "shop", Constraints: []eventlog.Constraint{
					{Name: "name", Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: "named", Properties: []string{"n"}}}, RemovedBy: []string{"closed"}},
					{Name: "closed once", Kind: eventlog.UniqueEventType, Covers: []eventlog.Covered{{Type: "closed"}}, RemovedBy: []string{"named"}},
				}})
				require.NoError(t, err)
			}
			content := []string{`{}`, `{"n":1}`, `{"n":2}`, `{"n":3}`}[random.IntN(4)]
			event := eventlog.Event{Type: types[random.IntN(4)/3].ID, Source: fmt.Sprint(random.IntN(4)), Content: []byte(content)}
			if _, err = db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{event}}); err != nil {
				require.ErrorAs(t, err, new(*eventlog.ViolationsError))
			}
			found, err := storeadmin.Verify(ctx, db.Store, nil)
			require.NoError(t, err)
			require.Empty(t, found, "seed %d, step %d", seed, step)
		}
	}
}
