package cost_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/testing/harness/storedsteps"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// givenKeys has what a shop has told other systems: the title of the record that each key must find.
type givenKeys map[string]string

func (k givenKeys) step(title, result string, err error) func(context.Context, string) (string, error) {
	return func(_ context.Context, key string) (string, error) {
		k[key] = title
		return result, err
	}
}

// giveKeys runs jobs with stored steps and a flow that is undone, and publishes one of two outbox messages.
func giveKeys(t *testing.T, db store.Backend) givenKeys {
	t.Helper()
	ctx := t.Context()
	keys := givenKeys{}
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	pay := occurrence.Define[string]("pay", occurrence.JobOptions{Concurrency: 1})
	pay.Handle(w, func(ctx context.Context, id string, job occurrence.Claimed) error {
		keys[job.GlobalID] = "pay " + id
		keys[jobstep.ProviderKey(job.GlobalID, "mail")] = "pay " + id
		if err := storedsteps.Write(ctx, db, job, jobstep.Result, "mail", "sent"); err != nil {
			return err
		}
		keys[jobstep.ProviderKey(job.GlobalID, "charge")] = "pay " + id
		if id == "done" {
			return storedsteps.WriteCall(ctx, db, job, "charge", "ch_done")
		}
		assert.NoError(t, storedsteps.WriteLostCall(ctx, db, job, "charge", "timeout"))
		return occurrence.NotYet(time.Hour, nil)
	})
	trip := flow.Define[string, string]("trip", flow.Options{Attempts: 1})
	trip.Handle(w, func(f *flow.Run, _ string) (string, error) {
		const title = "flow:trip undone"
		undo := func(_ context.Context, key, _ string) error {
			keys[key] = title
			return nil
		}
		if _, err := flow.Call(f, "book", keys.step(title, "b", nil), nil, flow.Undo(undo, nil)); err != nil {
			return "", err
		}
		return flow.Step(f, "confirm", keys.step(title, "", flow.NewError("declined")))
	})
	for _, id := range []string{"done", "doubtful"} {
		require.NoError(t, errorOf(pay.Record(ctx, db, id, &occurrence.RecordOptions{ID: id})))
		require.NoError(t, errorOf(w.RunDue(ctx)))
	}
	require.NoError(t, errorOf(trip.Start(ctx, db, "", &occurrence.RecordOptions{ID: "undone"})))
	require.NoError(t, errorOf(w.RunDue(ctx)))

	require.NoError(t, relay.Send(ctx, db, relay.Message{Kind: "paid", Key: "a", ID: "message-1"}))
	require.NoError(t, relay.Send(ctx, db, relay.Message{Kind: "paid", Key: "b"}))
	var claimed []relay.Claimed
	for range 2 {
		var err error
		claimed, err = db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		keys[claimed[0].Publications[0].ID] = "paid with the key " + claimed[0].Publications[0].Key()
	}
	published := relay.Result{EffectID: claimed[0].Publications[0].Effect.ID, Outcome: durable.Applied}
	require.NoError(t, errorOf(db.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Results: []relay.Result{published}})))
	require.Len(t, keys, 11)
	return keys
}

func TestEachKeyThatAnotherSystemKnowsFindsItsRecord(t *testing.T) {
	db := openMetered(t, "memory")
	ctx := t.Context()
	s := wrapper{store.Wrap(db.newProcess())}
	for key, title := range giveKeys(t, db.newProcess()) {
		found := search(t, s, strings.ToUpper(key))
		require.NotEmpty(t, found, "%s of %s", key, title)
		assert.Equal(t, title, found[0].Title)
	}
	assert.Equal(t, "paid with the key a", search(t, s, "message-1")[0].Title)

	assert.Empty(t, search(t, s, "ch_done"), "a result is a payload")
	found, err := ops.Locate(ctx, s, "ch_done", ops.LocateOptions{ShowOptions: ops.ShowOptions{Payloads: true}})
	require.NoError(t, err)
	assert.Equal(t, "The job pay done is done.", found.Stories[0].Verdict.Text)

	doubts, err := ops.List(ctx, s, ops.Filter{Kind: countersign.DeliverySubject})
	require.NoError(t, err)
	call := doubts.Items[0]
	require.NoError(t, errorOf(ops.Do(ctx, s, ops.Decision{Action: ops.Found, Subject: call.Subject, Seen: call.Seen, Operator: "ann", Reason: "r", Evidence: "ch_9"})))
	assert.Equal(t, "pay doubtful", search(t, s, "ch_9")[0].Title)

	message := search(t, s, "message-1")[0].Subject
	require.NoError(t, s.RecordAct(ctx, audit.Act{Operator: "ann", Action: "note", Reason: "r", Subject: message}))
	page, err := ops.ListActs(ctx, s, ops.ActFilter{})
	require.NoError(t, err)
	titles := map[countersign.Subject]string{}
	for _, act := range page.Acts {
		titles[act.Subject] = act.Title
	}
	assert.Equal(t, "call charge of pay doubtful", titles[call.Subject])
	assert.Equal(t, "outbox message paid of a", titles[message])
}

func TestSearchForAKeyStopsAtItsLimitAndSaysSo(t *testing.T) {
	db := openMetered(t, "memory")
	s := db.newProcess()
	var old string
	for key, title := range giveKeys(t, s) {
		if title == "pay done" && len(key) == 64 {
			old = key
		}
	}
	registerTriggers(t, s, "done")
	allowLeases(t, s, shop.Scope(), "done")
	costOfMisses := func(first, end int) readCost {
		db.clock.Advance(time.Second)
		require.NoError(t, record(t.Context(), s, shop.Scope(), jobsOf("done", first, end)...))
		settleAll(t, s, shop.Scope(), "done", occurrence.Completed)
		return db.costOf(func() {
			for _, text := range []string{old, old[:32], "ch_none"} {
				found, err := ops.Locate(t.Context(), s, text, ops.LocateOptions{})
				require.NoError(t, err)
				assert.Empty(t, found.Matches)
				assert.Contains(t, found.Note, "only compared with")
			}
		})
	}
	costOfMisses(0, 1_000)
	before := costOfMisses(1_000, 2_000)
	after := costOfMisses(2_000, 3_000)
	assert.LessOrEqual(t, after.statements, before.statements)
	assert.LessOrEqual(t, after.rows, before.rows)

	found, err := ops.Locate(t.Context(), s, old, ops.LocateOptions{Scan: true})
	require.NoError(t, err)
	assert.Equal(t, "pay done", found.Matches[0].Title)
}

func TestActsAreNamedWithAFixedNumberOfStatements(t *testing.T) {
	db := openMetered(t, "memory")
	s := db.newProcess()
	registerTriggers(t, s, "due")
	require.NoError(t, record(t.Context(), s, shop.Scope(), jobsOf("due", 0, 100)...))
	titles := map[countersign.Subject]string{}
	for _, job := range jobsOf("due", 0, 100) {
		subject := countersign.NewSubject(countersign.JobSubject, occurrence.ID(shop.Scope(), "due", job.IdempotencyID))
		titles[subject] = "due " + job.IdempotencyID
		require.NoError(t, s.RecordAct(t.Context(), audit.Act{Operator: "ann", Action: "note", Reason: "r", Subject: subject}))
	}
	statementsFor := func(n int) int64 {
		return db.costOf(func() {
			page, err := ops.ListActs(t.Context(), db.newProcess(), ops.ActFilter{Limit: n})
			require.NoError(t, err)
			assert.Equal(t, titles[page.Acts[0].Subject], page.Acts[0].Title)
		}).statements
	}
	assert.Equal(t, statementsFor(1), statementsFor(100))
}

func TestSearchForAnUnknownKeyListsTheJobsOnce(t *testing.T) {
	const tenants = 20
	db := openMetered(t, "memory")
	s := db.newProcess()
	registerTriggers(t, s, "done")
	for i := range tenants {
		allowLeases(t, s, tenant(i).Scope(), "done")
		require.NoError(t, record(t.Context(), s, tenant(i).Scope(), jobsOf("done", 0, 4)...))
	}
	settleAll(t, s, countersign.Scope{EventStore: shop.EventStore}, "done", occurrence.Completed)
	rowsFor := func(text string) int64 {
		return db.costOf(func() { assert.Empty(t, search(t, s, text)) }).rows
	}
	// A key can also be evidence, which is all that the other text can be.
	assert.Less(t, rowsFor(strings.Repeat("a", 64)), rowsFor("ch_none")+tenants)
}
