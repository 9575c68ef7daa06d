package differential

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type (
	deposited struct{ Cents int }
	withdrawn struct{ Cents int }
)

// savings is a machine whose commands are the events to append.
var savings = durable.Machine[int, []any, any]{
	Version: 1,
	Codecs:  []durable.Codec{durable.Types(2, map[string]any{"deposited": deposited{}, "withdrawn": withdrawn{}})},
	Apply: func(balance int, event any) int {
		if e, isDeposit := event.(deposited); isDeposit {
			return balance + e.Cents
		}
		return balance - event.(withdrawn).Cents
	},
	Decide: func(_ int, events []any) (durable.Decision[any], error) {
		return durable.Decision[any]{Events: events}, nil
	},
}

func bookSavings(ctx context.Context, db durable.Store, owner, message string, events ...any) (durable.Committed, error) {
	host := durable.NewHost(db, savings, &durable.HostOptions{Create: true})
	return host.Handle(ctx, durable.Grant{Owner: owner}, durable.Inbox{ID: message, PublishedNow: true}, events)
}

// openAny returns an empty store, and verifies it when the test ends.
func openAny(t *testing.T, backend string) *store.Database {
	opened := openEmpty(t, backend)
	db, err := anyOf(opened)
	require.NoError(t, err)
	t.Cleanup(func() {
		violations, err := storeadmin.Verify(context.WithoutCancel(t.Context()), engineOf(opened), nil)
		assert.NoError(t, err)
		assert.Empty(t, violations)
	})
	return db
}

func onEachBackendOfAny(t *testing.T, test func(t *testing.T, db *store.Database)) {
	t.Parallel()
	for _, backend := range allBackends {
		t.Run(backend, func(t *testing.T) { test(t, openAny(t, backend)) })
	}
}

func TestOwnersAreReadOnEveryBackend(t *testing.T) {
	onEachBackendOfAny(t, func(t *testing.T, db *store.Database) {
		events := make([]any, 600)
		for i := range events {
			events[i] = deposited{1}
		}
		require.NoError(t, errorOf(bookSavings(t.Context(), db, "account-1", "1", events...)))
		assertRead := func(ctx context.Context, db durable.Store, wantBalance int, wantPosition uint64) {
			balance, position, err := durable.NewHost(db, savings, nil).State(ctx, "account-1")
			require.NoError(t, err)
			assert.Equal(t, wantBalance, balance)
			assert.Equal(t, wantPosition, position)
			var last uint64
			for r, err := range durable.History(ctx, db, "account-1", 0) {
				require.NoError(t, err)
				last = r.Position
			}
			assert.Equal(t, wantPosition, last)
		}
		rollBack := errors.New("roll back")
		require.ErrorIs(t, db.InTx(t.Context(), func(ctx context.Context, tx store.Tx) error {
			require.ErrorIs(t, errorOf(bookSavings(ctx, tx, "account-1", "2")), durable.ErrUnchanged)
			require.NoError(t, errorOf(bookSavings(ctx, tx, "account-1", "2", withdrawn{100})))
			assertRead(ctx, tx, 500, 601)
			return rollBack
		}), rollBack)
		assertRead(t.Context(), db, 600, 600)
	})
}

func TestPublishedNowSurvivesPruning(t *testing.T) {
	t.Parallel()
	db := newMemoryMessageStore(t)
	const month = 30 * 24 * time.Hour
	ctx := t.Context()
	stamp := func() time.Time {
		messages, err := db.ListMessages(ctx, durable.ListMessages{Owner: "account-1"})
		require.NoError(t, err)
		require.Len(t, messages, 1)
		return messages[0].PublishedAt
	}
	for round := range uint64(3) { // after pruning, the same message counts as new
		res, err := bookSavings(ctx, db, "account-1", "request", deposited{1})
		require.NoError(t, err)
		assert.Equal(t, durable.Committed{Through: round + 1}, res)
		first := stamp()
		res, err = bookSavings(ctx, db, "account-1", "request", deposited{1})
		require.NoError(t, err)
		assert.True(t, res.Duplicate)
		assert.Equal(t, first, stamp())

		db.advance(month + time.Hour)
		pruned, err := retention.PruneAll(ctx, db.Backend.(retention.Store), retention.Policy{Inbox: month}, nil)
		require.NoError(t, err)
		require.Equal(t, 1, pruned.Inbox)
	}
}

func TestOperatorsListOwnersAndReadTheirEvents(t *testing.T) {
	t.Parallel()
	db := openAny(t, "memory")
	ctx := t.Context()
	ids := []string{"a", "a-1", "a-2", "b", "countersign", "d", "e"}
	for _, id := range ids {
		require.NoError(t, errorOf(bookSavings(ctx, db, id, "1", deposited{7}, withdrawn{2}, deposited{1})))
		require.NoError(t, relay.Send(ctx, db, relay.Message{Kind: "mail", Key: id}, relay.Message{Kind: "mail"}))
	}
	require.NoError(t, errorOf(db.EraseOwner(ctx, durable.EndOwner{Owner: "b", Operator: "ann"})))
	list := func(f ops.Filter) (found []string) {
		for f.Kind = countersign.OwnerSubject; ; {
			page, err := ops.List(ctx, db, f)
			require.NoError(t, err)
			for _, i := range page.Items {
				_, names, err := i.Subject.Parse()
				require.NoError(t, err)
				found = append(found, names[0])
			}
			if f.After = page.Next; f.After == "" {
				return found
			}
		}
	}
	for _, limit := range []int{1, 2, 5, 100} {
		assert.Equal(t, ids, list(ops.Filter{Limit: limit}))
		assert.Equal(t, ids[:3], list(ops.Filter{Limit: limit, Name: "a"}))
		assert.Equal(t, []string{"countersign"}, list(ops.Filter{Limit: limit, Name: "co"}))
		assert.Equal(t, []string{"b"}, list(ops.Filter{Limit: limit, State: "erased"}))
	}
	assert.Empty(t, list(ops.Filter{Name: "countersign:outbox:"}))

	eventsOf := func(owner string, o ops.ShowOptions) (events []string) {
		story, err := ops.Show(ctx, db, countersign.NewSubject(countersign.OwnerSubject, owner), o)
		require.NoError(t, err)
		for n, e := range story.Entries {
			if e.Stage == "event" {
				assert.True(t, n == 0 || story.Entries[n-1].Commit == e.Commit, "an event follows the message of its commit")
				events = append(events, fmt.Sprintf("%s: %s", e.Detail, e.Payload))
			}
		}
		return events
	}
	assert.Equal(t, []string{
		`position 2, version 1: {"type":"withdrawn","data":{"Cents":2}}`,
		`position 3, version 1: {"type":"deposited","data":{"Cents":1}}`,
	}, eventsOf("a", ops.ShowOptions{Payloads: true, Limit: 2}))
	assert.Empty(t, eventsOf("a", ops.ShowOptions{}))
	assert.Empty(t, eventsOf("b", ops.ShowOptions{Payloads: true}))

	require.NoError(t, errorOf(db.CommitOwner(ctx, durable.Commit{
		Owner: "s", Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Replace(durable.Payload{SchemaVersion: 4, CodecVersion: 1, Bytes: []byte("all")}),
	})))
	assert.Equal(t, []string{"position 1, version 4: all"}, eventsOf("s", ops.ShowOptions{Payloads: true}))
}

func TestVerifyAcceptsOwnersThatAProjectionLeavesOut(t *testing.T) {
	t.Parallel()
	db := openAny(t, "memory")
	for _, owner := range []string{"account-1", "wallet-1"} {
		require.NoError(t, errorOf(bookSavings(t.Context(), db, owner, "1", deposited{1})))
	}
	var projected []string
	require.NoError(t, projection.NewTx(db, "balances", func(_ context.Context, _ store.Tx, owner string, _ []durable.Record) error {
		projected = append(projected, owner)
		return nil
	}, projection.Options{IDPrefix: "account-"}).CatchUp(t.Context()))
	assert.Equal(t, []string{"account-1"}, projected)
}

func TestDroppedObserverWaitsForNothing(t *testing.T) {
	t.Parallel()
	db := openAny(t, "memory")
	ctx := t.Context()
	key := eventlog.ObserverKey{Sequence: eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"}), Name: "balances"}
	require.NoError(t, errorOf(db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "noted", Schema: []byte("true")}}})))
	for _, source := range []string{"a", "b"} {
		require.NoError(t, errorOf(eventlog.NewClient(db, key.Sequence).Append(ctx, eventlog.Event{Type: "noted", Source: source, Content: []byte("1")})))
	}
	fail := func(context.Context, eventlog.Delivery) error { return errors.New("a bug") }
	observer, err := eventlog.NewObserver(db, fail, eventlog.ObserverOptions{Name: key.Name, Sequence: key.Sequence, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	require.NoError(t, observer.CatchUp(ctx))
	require.NoError(t, errorOf(db.RetryPartition(ctx, eventlog.RetryPartition{Key: key, Source: "a", Skip: true, Operator: "bob", Reason: "a test"})))

	require.NoError(t, db.DropObserver(ctx, eventlog.DropObserver{Key: key, Operator: "ann", Reason: "renamed"}))
	status, err := ops.Status(ctx, db)
	require.NoError(t, err)
	assert.Empty(t, status)
	page, err := db.ListActs(ctx, audit.ListActs{})
	require.NoError(t, err)
	require.Len(t, page.Acts, 2)
	assert.ElementsMatch(t, []string{"skip", "drop"}, []string{page.Acts[0].Action, page.Acts[1].Action})
}

func TestErasureFindsTheOwnEffectOfAJob(t *testing.T) {
	t.Parallel()
	db := openAny(t, "memory")
	ctx := t.Context()
	kind := occurrence.Define[int]("invoice", occurrence.JobOptions{})
	for _, scope := range []countersign.Scope{countersign.DefaultScope(), {EventStore: "shop", Namespace: "eu"}, countersign.Application("shop")} {
		var key receipt.Key
		worker := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{})
		kind.Handle(worker, func(ctx context.Context, _ int, job occurrence.Claimed) error {
			key = job.OwnEffect("invoice").Key
			return errorOf(receipt.GetOrPropose(ctx, db, job.OwnEffect("invoice"), func(context.Context) (receipt.Proposal, error) {
				return receipt.Proposal{Response: []byte(`"someone@example.com"`)}, nil
			}))
		})
		recorded, err := kind.Record(ctx, db, 1, &occurrence.RecordOptions{Scope: scope, DataSubject: "customer-7"})
		require.NoError(t, err)
		require.Len(t, countersigntest.Work(t, worker).Done, 1)
		job, err := db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: scope, ID: recorded.ID})
		require.NoError(t, err)
		assert.Len(t, job.Receipts, 1, scope)

		require.NoError(t, errorOf(ops.EraseDataSubject(ctx, db, ops.Decision{Operator: "ann", Reason: "request 17"}, "customer-7", nil)))
		left, found, err := receipt.Get(ctx, db, key)
		require.NoError(t, err)
		assert.True(t, found)
		assert.Empty(t, left.Response, scope)
	}
}

func TestGateOnAKindRunsSideBySideAndKeepsTheErrorText(t *testing.T) {
	t.Parallel()
	db := openAny(t, "memory")
	const jobs = 4
	kind := occurrence.Define[int]("charge", occurrence.JobOptions{Concurrency: jobs})
	for i := range jobs {
		require.NoError(t, errorOf(kind.Record(t.Context(), db, i, nil)))
	}
	gate, err := ack.NewGate(db, ack.Contract{
		Version: 1, OperationScope: "charges", Effect: ack.ExternalWithoutLookup, Confirms: true, Lease: ack.LeasePolicy{Length: 5 * time.Minute},
		RequiredEffect: "one charge", EvidenceSource: "the bank", Reviewer: "billing",
		Retry: ack.RetryPolicy{AttemptLimit: 1}, Retention: ack.Retention{Redelivery: time.Hour},
	}, ack.Options{StoreErrorText: true, StopTimeout: time.Minute, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	running, stop := context.WithTimeout(t.Context(), 2*time.Minute)
	defer stop()
	var begun atomic.Int64
	err = gate.Run(running, ack.JobsOf(db, countersign.DefaultScope(), kind), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
		if begun.Add(1) == jobs {
			stop()
		}
		<-running.Done()
		return ack.Evidence{}, ack.Never(errors.New("the card has expired"))
	})
	require.ErrorIs(t, err, context.Canceled)
	for _, job := range countersigntest.Jobs[int](t, db, "charge", jobs) {
		assert.Equal(t, occurrence.Quarantined, job.State)
		assert.Contains(t, job.LastError, "the card has expired")
	}
}
