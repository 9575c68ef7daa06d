// Package tour makes every kind of request once, so that tests see all statements of a database.
package tour

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

// takeQueue makes requests of all kinds to a work queue.
func takeQueue(t testing.TB, s store.Backend, ns countersign.Namespace) {
	t.Helper()
	ctx, scope := t.Context(), ns.Scope()
	_, err := s.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "t", Schema: []byte("true")}, {ID: "u", Schema: []byte("true")}}})
	require.NoError(t, err)
	_, err = s.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: scope, Trigger: "t", LiveLeases: 5})
	require.NoError(t, err)
	var all []occurrence.Record
	for i := range 8 {
		all = append(all, occurrence.Record{Trigger: []string{"t", "u"}[i/7], IdempotencyID: fmt.Sprint(i), Payload: []byte("1"), OrderKey: []string{"", "k"}[i%2]})
	}
	_, err = s.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: scope, Records: all[:1]})
	require.NoError(t, err)
	_, err = s.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: scope, Records: all})
	require.NoError(t, err)
	for _, where := range []countersign.Scope{scope, {EventStore: "shop"}} {
		claimed, err := s.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: where, Worker: "w", Max: 2, Lease: occurrence.MaxLease})
		require.NoError(t, err)
		require.Len(t, claimed, 2)
		_, err = s.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: scope, Lease: claimed[0].Lease})
		require.NoError(t, err)
		_, err = s.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: scope, Lease: claimed[1].Lease, Error: "no"})
		require.NoError(t, err)
		_, err = s.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: scope, ID: claimed[0].ID})
		require.NoError(t, err)
	}
	_, err = s.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: countersign.Application("shop"), ID: occurrence.ID(scope, "t", "0")})
	require.Error(t, err)
	for _, state := range []occurrence.State{"", occurrence.Waiting, occurrence.InProgress, occurrence.Completed} {
		_, err = s.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: scope, State: state})
		require.NoError(t, err)
	}
	_, err = s.ReadQueue(ctx, scope)
	require.NoError(t, err)
	require.NoError(t, s.SetSchedule(ctx, occurrence.SetSchedule{Scope: scope, Schedule: occurrence.Schedule{ID: "s", Trigger: "t", Cron: "@hourly", Payload: []byte("1")}}))
	_, err = s.TickSchedules(ctx, scope)
	require.NoError(t, err)
	_, err = s.ListSchedules(ctx, scope)
	require.NoError(t, err)
	require.NoError(t, s.RemoveSchedule(ctx, occurrence.RemoveSchedule{Scope: scope, ID: "s"}))
	_, err = s.ReadTriggers(ctx, trigger.ReadTriggers{EventStore: "shop"})
	require.NoError(t, err)
	takeManyQueues(t, s)
	takeTypedJobs(t, s)
	_, err = s.ExpireWorker(ctx, occurrence.ExpireWorker{Scope: scope, Worker: "w"})
	require.NoError(t, err)
	_, err = s.PruneOccurrences(ctx, occurrence.PruneOccurrences{Scope: scope, State: occurrence.Completed})
	require.NoError(t, err)
}

// takeEffects makes requests of all kinds about effects and projections.
func takeEffects(t testing.TB, s store.Backend) {
	t.Helper()
	ctx := t.Context()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	effects := []durable.Intent{{ID: "a", Payload: payload}, {ID: "b", Payload: payload}, {ID: "c", Payload: payload, NotBefore: time.Now().Add(-time.Second)}, {ID: "d", Payload: payload, Kind: "k", NotBefore: time.Now().Add(time.Hour)}}
	_, err := s.CommitOwner(ctx, durable.Commit{
		Owner: "effects", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Effects: effects, Latest: []durable.Latest{{Name: "l", Payload: payload}},
	})
	require.NoError(t, err)
	claimed, err := s.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r", Owners: 10, Lease: relay.MaxLease})
	require.NoError(t, err)
	require.NotEmpty(t, claimed)
	for _, c := range claimed {
		id := c.Publications[0].Effect.ID
		_, err = s.SettleEffects(ctx, relay.SettleEffects{Lease: c.Lease, Results: []relay.Result{{EffectID: id, Outcome: durable.Applied}}, Renew: relay.MaxLease})
		require.NoError(t, err)
		if len(c.Publications) == 1 {
			continue
		}
		id = c.Publications[1].Effect.ID
		_, err = s.SettleEffects(ctx, relay.SettleEffects{Lease: c.Lease, Failed: id, Error: "no", Park: true})
		require.NoError(t, err)
		_, err = s.ListParked(ctx, relay.ListParked{})
		require.NoError(t, err)
		_, err = s.RetryParked(ctx, relay.ResolveParked{Owner: c.Owner, EffectID: id, Operator: "o"})
		require.NoError(t, err)
	}
	for _, from := range []uint64{0, 1} {
		for _, err := range projection.Moves(ctx, s, from) {
			require.NoError(t, err)
		}
	}
	_, err = s.ReadEvents(ctx, eventlog.ReadEvents{Sequence: projection.Feed(), Filter: eventlog.Filter{Source: "effects"}})
	require.NoError(t, err)
	require.NoError(t, s.SaveCheckpoint(ctx, projection.SaveCheckpoint{Projection: "p", Owner: "effects", Checkpoint: proof.Checkpoint{Through: 1}}))
	_, err = s.ReadProgress(ctx, projection.ReadProgress{Projection: "p", Owner: "effects"})
	require.NoError(t, err)
	_, err = s.ReadLatest(ctx, projection.ReadLatest{Owner: "effects"})
	require.NoError(t, err)
	takePages(t, s, "effects")
}

// takePages makes requests of all kinds about a large checkpoint.
func takePages(t testing.TB, s store.Backend, owner string) {
	t.Helper()
	ctx := t.Context()
	claim, err := s.ClaimObserver(ctx, eventlog.ClaimObserver{Key: projection.Key("large"), Holder: "h"})
	require.NoError(t, err)
	large := proof.Checkpoint{Through: 1, ProjectionVersion: 1, Entries: []proof.Entry{{EntityID: "a", Value: strings.Repeat("v", 17<<10)}}}
	require.NoError(t, s.SaveCheckpoint(ctx, projection.SaveCheckpoint{Projection: "large", Owner: owner, Checkpoint: large, Fence: claim.Fence}))
	steps := []proof.Step{{Position: 2, Fact: &proof.Fact{Type: proof.Create, EntityID: "b"}}, {Position: 3, Fact: &proof.Fact{Type: proof.Retract, EntityID: "a"}}}
	require.NoError(t, s.SaveCheckpoint(ctx, projection.SaveCheckpoint{Projection: "large", Owner: owner, From: 1, Steps: steps, Fence: claim.Fence}))
	_, err = s.ReadProgress(ctx, projection.ReadProgress{Projection: "large", Owner: owner})
	require.NoError(t, err)
	_, err = s.SaveObserver(ctx, eventlog.SaveObserver{Key: claim.Key, Fence: claim.Fence, Release: true})
	require.NoError(t, err)
	require.NoError(t, s.DropProjection(ctx, "large"))
}

// takeRetention deletes old records, and closes and erases owners.
func takeRetention(t testing.TB, s store.Backend) {
	t.Helper()
	ctx := t.Context()
	payload, published := durable.Payload{SchemaVersion: 1, CodecVersion: 1}, time.Now().Add(-time.Hour)
	for position, effects := range [][]durable.Intent{{{ID: "e", Payload: payload}}, nil} {
		inbox := durable.Inbox{ID: fmt.Sprint("m", position), PublishedAt: published}
		_, err := s.CommitOwner(ctx, durable.Commit{Owner: "old", Create: true, ExpectedPosition: uint64(position), Inbox: inbox, State: durable.Append(payload), Effects: effects})
		require.NoError(t, err)
	}
	_, err := s.RecordReceipt(ctx, durable.RecordReceipt{Owner: "old", Receipt: durable.TerminalReceipt{ID: "e", EffectID: "e", Outcome: durable.Applied, Payload: payload}})
	require.NoError(t, err)
	if db, ok := s.(store.Transactor); ok {
		require.NoError(t, db.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
			key := once.Key{Handler: "h", ID: "m", PublishedAt: published}
			_, err := tx.(once.Tx).LockMessage(ctx, key)
			return errors.Join(err, tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: key, Answer: []byte("1")}))
		}))
	}
	if db, ok := s.(retention.Store); ok {
		time.Sleep(time.Millisecond) // the records must be older than the policy allows
		_, err := retention.PruneAll(ctx, db, retention.Policy{Answers: 1, Inbox: 1, Effects: 1, Jobs: 1}, nil)
		require.NoError(t, err)
	}
	_, err = s.EraseOwner(ctx, durable.EndOwner{Owner: "old", Operator: "o"})
	require.NoError(t, err)
	_, err = s.ReadClosing(ctx, "old")
	require.NoError(t, err)
	_, err = s.ListActs(ctx, audit.ListActs{})
	require.NoError(t, err)
	_, err = s.ReadAnswer(ctx, "h", "m")
	require.NoError(t, err)
	_, err = s.FindAnswers(ctx, []string{"m"})
	require.NoError(t, err)
}

// readStatus reads what waits.
func readStatus(t testing.TB, s store.Backend) {
	t.Helper()
	_, err := s.ListQueues(t.Context())
	require.NoError(t, err)
	_, err = s.ReadBacklog(t.Context())
	require.NoError(t, err)
	_, err = s.ListObservers(t.Context())
	require.NoError(t, err)
	for _, req := range []occurrence.FindOccurrences{{ID: strings.Repeat("0", 64)}, {Cause: "job/1", Until: time.Now()}} {
		_, err = s.FindOccurrences(t.Context(), req)
		require.NoError(t, err)
	}
	_, err = s.ListMessages(t.Context(), durable.ListMessages{Owner: "effects"})
	require.NoError(t, err)
	for _, id := range []string{"", "a"} {
		_, err = s.ListEffects(t.Context(), relay.ListEffects{Owner: "effects", ID: id})
		require.NoError(t, err)
	}
	_, err = s.CountEvidence(t.Context())
	require.NoError(t, err)
}

// takeEvidence makes requests of all kinds about messages.
func takeEvidence(t testing.TB, s store.Backend) {
	t.Helper()
	ctx := t.Context()
	for _, key := range []string{"a", "b", "a"} {
		for _, malformed := range []string{"", "yes"} {
			_, err := s.AdmitDelivery(ctx, ack.AdmitDelivery{Key: key, Delivery: "d", Owner: "w", Malformed: malformed, Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.LocalAtomic, Lease: 10 * time.Minute, KeepFor: time.Hour}})
			require.NoError(t, err)
		}
	}
	_, err := s.RecordEvidence(ctx, ack.RecordEvidence{Key: "a", Owner: "w", FencingVersion: 1, Steps: []ack.Step{{Event: ack.Evidenced, Value: "e"}}})
	require.NoError(t, err)
	_, err = s.GetEvidence(ctx, "a")
	require.NoError(t, err)
	_, err = s.FindEvidence(ctx, []string{"a"})
	require.NoError(t, err)
	for _, state := range []ack.State{"", ack.EffectIndeterminate} {
		_, err = s.ListEvidence(ctx, ack.ListEvidence{State: state})
		require.NoError(t, err)
	}
	for _, key := range []string{"", "a"} {
		_, err = s.ListRefusedDeliveries(ctx, ack.ListRefusedDeliveries{Key: key})
		require.NoError(t, err)
	}
	_, err = s.PruneEvidence(ctx, 0)
	require.NoError(t, err)
}

// Take makes requests of all kinds, with all filters.
func Take(t testing.TB, s store.Backend) {
	t.Helper()
	takeEvidence(t, s)
	takeRetention(t, s)
	ctx := t.Context()
	ns := countersign.Namespace{EventStore: "shop", Name: "eu"}
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	for _, mode := range []durable.Mode{durable.EventHistory, durable.Snapshot} {
		owner, state := string(mode), durable.Append(payload, payload)
		if mode == durable.Snapshot {
			state = durable.Replace(payload)
		}
		_, err := s.CreateOwner(ctx, durable.CreateOwner{Owner: owner, Mode: mode})
		require.NoError(t, err)
		_, err = s.CommitOwner(ctx, durable.Commit{Owner: owner, Inbox: durable.Inbox{ID: "m"}, State: state, Effects: []durable.Intent{{ID: "a", Payload: payload}, {ID: "b", Payload: payload}}})
		require.NoError(t, err)
		_, err = s.RecordReceipt(ctx, durable.RecordReceipt{Owner: owner, Receipt: durable.TerminalReceipt{ID: "r", EffectID: "a", Outcome: durable.Applied, Payload: payload}})
		require.NoError(t, err)
		_, err = s.LoadOwner(ctx, durable.LoadOwner{Owner: owner})
		require.NoError(t, err)
		_, err = s.LoadOwner(ctx, durable.LoadOwner{Owner: owner, Parts: &durable.Parts{Inbox: []string{"m", "n"}, State: true, Pending: true}})
		require.NoError(t, err)
	}
	_, err := s.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "a", Schema: []byte("true")}, {ID: "b", Schema: []byte("true")}}})
	require.NoError(t, err)
	_, err = s.RegisterConstraints(ctx, eventlog.RegisterConstraints{EventStore: "shop", Constraints: []eventlog.Constraint{
		{Name: "name", Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: "a", Properties: []string{"name"}}}},
	}})
	require.NoError(t, err)
	log := eventlog.Log(ns)
	for i := range 3 {
		_, err = receipt.Append(ctx, s, receipt.AppendWithReceipt{
			AppendEvents: eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{
				{Type: "a", Source: "x", Content: fmt.Appendf(nil, `{"name":"%d"}`, i), Tags: []eventlog.Tag{{Value: "t"}}},
				{Type: "b", Source: "y", SourceType: "x", StreamType: "x", StreamID: "x", Content: []byte("1")},
			}},
			Occurrence: fmt.Sprint(i), Effect: "e",
		})
		require.NoError(t, err)
	}
	for set := range 1 << 6 {
		var f eventlog.Filter
		for bit, narrow := range []func(){
			func() { f.SourceType = "x" },
			func() { f.StreamType = "x" },
			func() { f.EventTypes = []string{"a", "b", "c"} },
			func() { f.Tags = []eventlog.Tag{{Value: "t"}, {Name: "t", Value: "u"}} },
			func() { f.StreamID = "x" },
			func() { f.Source = "x" },
		} {
			if set&(1<<bit) != 0 {
				narrow()
			}
		}
		_, err := s.ReadEvents(ctx, eventlog.ReadEvents{Sequence: log, Filter: f})
		require.NoError(t, err)
		_, err = s.ReadTail(ctx, eventlog.ReadTail{Sequence: log, Filter: f})
		require.NoError(t, err)
	}
	observer := eventlog.ObserverKey{Sequence: log, Name: "o"}
	state, err := s.ClaimObserver(ctx, eventlog.ClaimObserver{Key: observer, Holder: "h", Lease: eventlog.MaxLease})
	require.NoError(t, err)
	_, err = s.SaveObserver(ctx, eventlog.SaveObserver{Key: observer, Fence: state.Fence, Next: 1, Partitions: []eventlog.PartitionProgress{{Source: "x", Error: "no"}}})
	require.NoError(t, err)
	_, err = s.ReadPartitions(ctx, eventlog.ReadPartitions{Key: observer, Due: true})
	require.NoError(t, err)
	_, err = s.ListReceipts(ctx, receipt.ListReceipts{Namespace: ns, Occurrences: []string{"1", "2"}})
	require.NoError(t, err)
	takeQueue(t, s, ns)
	takeEffects(t, s)
	_, err = s.DropNamespace(ctx, ns)
	require.NoError(t, err)
	readStatus(t, s)
}
