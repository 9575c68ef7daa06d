package ops_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storereader"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOutboxOutage(t *testing.T) {
	backendtest.OutboxOutage(t, func(*testing.T) (operator, relays store.Backend) {
		db := memory.New()
		return db, db
	})
}

func sendMessages(t *testing.T, db *memory.Store, kind, key string, n int) {
	t.Helper()
	for some := range slices.Chunk(slices.Repeat([]relay.Message{{Kind: kind, Key: key}}, n), 100) {
		require.NoError(t, relay.Send(t.Context(), db, some...))
	}
}

// failFirstMessage lets the first message of an owner fail, and returns its subject.
func failFirstMessage(t *testing.T, db *memory.Store, parks bool) countersign.Subject {
	t.Helper()
	claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	id := claimed[0].Publications[0].Effect.ID
	_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimed[0].Lease, Failed: id, Error: "refused", RetryAfter: time.Hour, Park: parks})
	require.NoError(t, err)
	return countersign.NewSubject(countersign.EffectSubject, claimed[0].Owner, id)
}

func outboxDetail(t *testing.T, db *memory.Store, kind string) inspect.EffectDetail {
	t.Helper()
	b, err := storereader.New(port.Of(db).(inspect.Port)).Backlog(t.Context(), inspect.ReadBacklog{Effects: true})
	require.NoError(t, err)
	for _, found := range b.Effects {
		if found.Kind == kind {
			return found.Detail
		}
	}
	return inspect.EffectDetail{}
}

func TestSendNowLetsARunningRelayPublishAtOnce(t *testing.T) {
	// The second receiver hangs for long, so that the relay remembers its kind as slow.
	for _, failsAfter := range []time.Duration{0, relay.DefaultTimeout - time.Second} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			for n := range 3 {
				sendMessages(t, db, "stock", fmt.Sprint("warehouse-", n), 150)
			}
			sendMessages(t, db, "stock", "", 5)
			var isBack atomic.Bool
			var published atomic.Int64
			r := relay.New(db, relay.PublisherFunc(func(context.Context, relay.Publication) error {
				if !isBack.Load() {
					time.Sleep(failsAfter)
					return errors.New("connection refused")
				}
				published.Add(1)
				return nil
			}), relay.Options{Logger: slog.New(slog.DiscardHandler)})
			go func() { _ = r.Run(t.Context()) }()
			var failed []ops.Item
			for len(failed) < 8 || slices.ContainsFunc(failed, func(i ops.Item) bool { return time.Until(i.Due) < time.Minute }) {
				time.Sleep(time.Minute)
				synctest.Wait()
				page, err := ops.List(t.Context(), db, ops.Filter{Kind: countersign.EffectSubject, State: "retrying"})
				require.NoError(t, err)
				failed = page.Items
			}
			isBack.Store(true)

			outcome, err := ops.DoAll(t.Context(), db, ops.Decision{Action: ops.Run, Operator: "ann", Reason: "it is back"}, failed, nil)
			require.NoError(t, err)
			assert.Equal(t, ops.Outcome{Total: 8, Done: 8}, outcome)
			time.Sleep(500 * time.Millisecond) // less than the pause between two polls
			assert.EqualValues(t, 455, published.Load())
		})
	}
}

func TestSendNowChangesNothingOnceTheDelayIsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		sendMessages(t, db, "stock", "a", 1)
		subject := failFirstMessage(t, db, false)
		seen := show(t, db, subject).Items[0]
		assert.Equal(t, []ops.Action{ops.Run, ops.Skip}, seen.Actions)
		assert.Equal(t, "retrying", seen.Wait)
		time.Sleep(time.Hour)

		d := ops.Decision{Action: ops.Run, Subject: subject, Operator: "ann", Reason: "it is back"}
		item, err := ops.Do(t.Context(), db, d)
		require.NoError(t, err)
		assert.Equal(t, []ops.Action{ops.Skip}, item.Actions)
		d.Seen = seen.Seen
		_, err = ops.Do(t.Context(), db, d)
		require.NoError(t, err)
		outcome, err := ops.DoAll(t.Context(), db, d, []ops.Item{seen}, nil)
		require.NoError(t, err)
		require.Len(t, outcome.Refused, 1)
		assert.Contains(t, outcome.Refused[0].Error, "due or under way already")
		acts, err := db.ListActs(t.Context(), audit.ListActs{})
		require.NoError(t, err)
		assert.Empty(t, acts.Acts)
	})
}

func TestSendNowEndsTheDelayThatARetriedMessageHasInherited(t *testing.T) {
	db := memory.New()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	_, err := db.CommitOwner(t.Context(), durable.Commit{
		Owner: "order", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
		Effects: []durable.Intent{{ID: "1", Payload: payload}, {ID: "2", Payload: payload}},
	})
	require.NoError(t, err)
	parked := failFirstMessage(t, db, true)
	failFirstMessage(t, db, false)
	for _, action := range []ops.Action{ops.Retry, ops.Run} {
		_, err := ops.Do(t.Context(), db, ops.Decision{Action: action, Subject: parked, Operator: "ann", Reason: "repaired"})
		require.NoError(t, err)
	}
	assert.Equal(t, parked, failFirstMessage(t, db, false))
}

func TestRetryOfAFailedMessageNamesRun(t *testing.T) {
	db := memory.New()
	sendMessages(t, db, "stock", "a", 1)
	_, err := ops.Do(t.Context(), db, ops.Decision{Action: ops.Retry, Subject: failFirstMessage(t, db, false), Operator: "ann", Reason: "it is back"})
	assert.ErrorAs(t, err, new(*relay.NotParkedError))
	assert.ErrorContains(t, err, "use the action run")
}

// An outboxGuard forbids "send now".
type outboxGuard struct{ store.Wrapper }

func (outboxGuard) WakeEffect(context.Context, relay.WakeEffect) error { return assert.AnError }

func TestWrapperSeesSendNow(t *testing.T) {
	for name, c := range map[string]struct {
		wrap func(store.Backend) store.Backend
		want error
	}{
		"whole":   {func(db store.Backend) store.Backend { return store.Wrap(db) }, nil},
		"guard":   {func(db store.Backend) store.Backend { return outboxGuard{store.Wrap(db)} }, assert.AnError},
		"adapter": {adapter.Of, errors.ErrUnsupported},
	} {
		t.Run(name, func(t *testing.T) {
			db := memory.New()
			sendMessages(t, db, "stock", "a", 1)
			subject := failFirstMessage(t, db, false)
			_, err := ops.Do(t.Context(), c.wrap(db), ops.Decision{Action: ops.Run, Subject: subject, Operator: "ann", Reason: "it is back"})
			require.ErrorIs(t, err, c.want)
			isDelayed := slices.Contains(show(t, db, subject).Items[0].Actions, ops.Run)
			assert.Equal(t, c.want != nil, isDelayed)
		})
	}
}

func TestRetriedMessageWaitsSinceItsRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		sendMessages(t, db, "stock", "a", 1)
		subject := failFirstMessage(t, db, true)
		time.Sleep(72 * time.Hour)
		_, err := ops.Do(t.Context(), db, ops.Decision{Action: ops.Retry, Subject: subject, Operator: "ann", Reason: "repaired"})
		require.NoError(t, err)
		backlogs, err := db.ReadBacklog(t.Context())
		require.NoError(t, err)
		assert.WithinDuration(t, time.Now(), backlogs[0].Since, 0)
	})
}

func TestPendingCountHasDueTimersAndNoLaterOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		effects := []durable.Intent{
			{ID: "a", Kind: "mail", Payload: payload},
			{ID: "b", Kind: "mail", Payload: payload},
			{ID: "soon", Kind: "mail", Payload: payload, NotBefore: time.Now().Add(time.Minute)},
			{ID: "later", Kind: "mail", Payload: payload, NotBefore: time.Now().Add(time.Hour)},
		}
		_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: "o", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Effects: effects})
		require.NoError(t, err)
		assert.Equal(t, 2, outboxDetail(t, db, "mail").Pending)
		time.Sleep(time.Minute)
		assert.Equal(t, 3, outboxDetail(t, db, "mail").Pending)
	})
}

func TestPendingCountHasMoreOwnersThanTheBacklog(t *testing.T) {
	db := memory.New()
	sendMessages(t, db, "mail", "", relay.MaxBacklog+200)
	detail := outboxDetail(t, db, "mail")
	assert.Equal(t, relay.MaxBacklog+200, detail.Pending)
	assert.False(t, detail.IsPendingCut)
}

func TestPendingCountSaysWhenItIsCut(t *testing.T) {
	db := memory.New()
	sendMessages(t, db, "stock", "long", 9_000)
	sendMessages(t, db, "mail", "short", 7)
	detail := outboxDetail(t, db, "stock")
	assert.Equal(t, 9_000, detail.Pending)
	assert.False(t, detail.IsPendingCut)

	sendMessages(t, db, "stock", "long", 2_000)
	detail = outboxDetail(t, db, "stock")
	assert.InDelta(t, 10_000, detail.Pending, 10)
	assert.True(t, detail.IsPendingCut)
	assert.Equal(t, 7, outboxDetail(t, db, "mail").Pending, "a long queue hides no short one")
}

func TestSendNowTakesAMessageThatHasFailedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		sendMessages(t, db, "stock", "a", 1)
		preview := show(t, db, failFirstMessage(t, db, false)).Items[:1]
		time.Sleep(time.Hour)
		failFirstMessage(t, db, false)
		outcome, err := ops.DoAll(t.Context(), db, decide(ops.Run), preview, nil)
		require.NoError(t, err)
		assert.Equal(t, ops.Outcome{Total: 1, Done: 1}, outcome)

		failFirstMessage(t, db, true)
		outcome, err = ops.DoAll(t.Context(), db, decide(ops.Run), preview, nil)
		require.NoError(t, err)
		assert.Equal(t, ops.Outcome{Total: 1, Changed: subjects(preview)}, outcome, "it is parked")
	})
}

func TestTimelineHasOneBatchInTheOrderOfItsKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		ids := []string{"paid", "shipped", "delivered"}
		var messages []relay.Message
		var results []relay.Result
		for _, id := range ids {
			messages = append(messages, relay.Message{Kind: "order", Key: "42", ID: id})
			results = append(results, relay.Result{EffectID: id, Outcome: durable.Applied})
		}
		require.NoError(t, relay.Send(t.Context(), db, messages...))
		time.Sleep(time.Minute)
		claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimed[0].Lease, Results: results})
		require.NoError(t, err)

		found, err := ops.Locate(t.Context(), db, "42", ops.LocateOptions{})
		require.NoError(t, err)
		for _, story := range []ops.Story{found.Stories[0], show(t, db, countersign.NewSubject(countersign.OwnerSubject, claimed[0].Owner))} {
			told := map[string][]string{}
			for _, e := range story.Entries {
				_, names, _ := e.Subject.Parse()
				told[e.What] = append(told[e.What], names[len(names)-1])
			}
			assert.Equal(t, map[string][]string{"requested": ids, "applied": ids}, told)
		}
	})
}
