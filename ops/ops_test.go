package ops_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var payload = durable.Payload{SchemaVersion: 1, CodecVersion: 1}

func show(t *testing.T, db store.Backend, subject countersign.Subject) ops.Story {
	t.Helper()
	s, err := ops.Show(t.Context(), db, subject, ops.ShowOptions{})
	require.NoError(t, err)
	return s
}

// outline returns the records of a story with their states, and what has happened.
func outline(s ops.Story) (items, entries []string) {
	for _, i := range s.Items {
		items = append(items, strings.TrimSpace(fmt.Sprintf("%s %s: %s", i.Title, i.State, i.Error)))
	}
	for _, e := range s.Entries {
		entries = append(entries, e.What)
	}
	return items, entries
}

// The story of a message has the jobs that it has recorded, and those that these have recorded. The story of the last job leads back to the
// message.
func TestStoryGoesAlongTheCauses(t *testing.T) {
	db := memory.New()
	ctx := t.Context()
	_, err := once.Do(ctx, db, once.Message{Handler: "order", ID: "42"}, func(ctx context.Context, tx *memory.Tx) (int, error) {
		return 1, tx.Record(ctx, "charge", "42", 1)
	})
	require.NoError(t, err)
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	occurrence.Handle(w, "charge", func(ctx context.Context, _ int, job occurrence.Claimed) error { // a handler with once.Do
		_, err := once.Do(ctx, db, once.Message{Handler: "charge", ID: job.ID}, func(ctx context.Context, tx *memory.Tx) (int, error) {
			return 1, tx.Record(ctx, "ship", "42", 1)
		})
		return err
	})
	occurrence.Handle(w, "ship", func(ctx context.Context, _ int, _ occurrence.Claimed) error { // and one without
		return occurrence.RecordFollowUp(ctx, db, "thank", "42", 1)
	})
	occurrence.Handle(w, "thank", func(context.Context, int, occurrence.Claimed) error {
		return occurrence.Never(errors.New("no address"))
	})
	for range 3 {
		_, err = w.RunDue(ctx)
		require.NoError(t, err)
	}

	s := show(t, db, "message/order/42")
	items, entries := outline(s)
	assert.Equal(t, []string{"answered:", "charge 42 completed:", "answered:", "ship 42 completed:", "thank 42 quarantined: no address"}, items)
	assert.ElementsMatch(t, []string{"answered", "recorded", "answered", "recorded", "completed", "recorded", "completed", "quarantined"}, entries)
	assert.Equal(t, []string{"answered", "recorded", "answered"}, entries[:3], "a message comes before its job")
	assert.Len(t, show(t, db, "message/%6Frder/42").Items, 5, "it can be escaped in another way")

	last := s.Items[4]
	_, err = ops.Do(ctx, db, ops.Decision{Action: ops.Retry, Subject: last.Subject, Operator: "ann", Reason: "found it"})
	require.NoError(t, err)
	items, entries = outline(show(t, db, last.Subject))
	trigger := "1 waiting, 0 of at most 1 running, 0 quarantined active:" // it could be paused
	assert.Equal(t, []string{"thank 42 waiting: no address", "ship 42 completed:", "answered:", "charge 42 completed:", "answered:", trigger}, items)
	assert.Contains(t, entries, "retry")
}

func TestStoryOfAnOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		ctx := t.Context()
		_, err := db.CommitOwner(ctx, durable.Commit{
			Owner: "o", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Effects: []durable.Intent{{ID: "a", Kind: "k", Payload: payload}, {ID: "b", Kind: "k", Payload: payload}},
		})
		require.NoError(t, err)
		claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Failed: "a", Error: "refused"})
		require.NoError(t, err)

		items, _ := outline(show(t, db, "effect/o/b")) // it waits for the other one
		assert.Equal(t, []string{"k pending:", "k pending: refused"}, items)
		all, err := ops.Status(ctx, db)
		require.NoError(t, err)
		require.Len(t, all, 1)
		assert.Equal(t, "effect/o/a is tried again: refused", all[0].Note)

		erase := ops.Decision{Action: ops.Erase, Subject: "owner/o", Operator: "ann", Reason: "asked for"}
		_, err = ops.Do(ctx, db, erase)
		require.ErrorIs(t, err, countersign.ErrRetryable) // an effect is pending
		s := show(t, db, "owner/o")
		items, entries := outline(s)
		assert.Equal(t, []string{"event_history at position 1 open:", "k pending: refused", "k pending:"}, items)
		assert.Equal(t, []string{"handled", "requested", "requested", "due"}, entries)
		for _, id := range []string{"a", "b"} {
			_, err = db.RecordReceipt(ctx, durable.RecordReceipt{Owner: "o", Receipt: durable.TerminalReceipt{ID: id, EffectID: id, Outcome: durable.Applied, Payload: payload}})
			require.NoError(t, err)
		}
		item, err := ops.Do(ctx, db, erase)
		require.NoError(t, err)
		assert.Equal(t, "erased", item.State)
		for _, d := range []ops.Decision{{Action: ops.Erase, Reason: "once more"}, {Action: ops.Close, Reason: "asked for"}} {
			d.Subject, d.Operator = "owner/o", "bob"
			_, err := ops.Do(ctx, db, d)
			require.ErrorContains(t, err, `by "ann": asked for`, "otherwise bob thinks that he has done it")
		}
	})
}

// stuck returns a store with something of each kind that needs somebody, several times.
func stuck(t *testing.T) *memory.Store {
	t.Helper()
	db := memory.New()
	ctx := t.Context()
	ns := countersign.Namespace{EventStore: "shop", Name: "eu"}
	_, err := db.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "t", Schema: []byte("true")}}})
	require.NoError(t, err)
	_, err = db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "e", Schema: []byte("true")}}})
	require.NoError(t, err)
	for i := range 3 {
		id := fmt.Sprint("a b/", i)
		scope := []countersign.Scope{ns.Scope(), countersign.Application("shop")}[i%2]
		_, err = db.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: scope, Records: []occurrence.Record{{Trigger: "t", IdempotencyID: id, Payload: []byte("1")}}})
		require.NoError(t, err)
		jobs, err := db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: scope, Worker: "w"})
		require.NoError(t, err)
		_, err = db.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: scope, Lease: jobs[0].Lease, Never: true})
		require.NoError(t, err)

		_, err = db.CommitOwner(ctx, durable.Commit{Owner: id, Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Effects: []durable.Intent{{ID: "e", Payload: payload}}})
		require.NoError(t, err)
		effects, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: effects[0].Lease, Failed: "e", Park: true})
		require.NoError(t, err)

		_, err = db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: eventlog.Log(ns), Events: []eventlog.Event{{Type: "e", Source: id, Content: []byte("1")}}})
		require.NoError(t, err)
		key := eventlog.ObserverKey{Sequence: eventlog.Log(ns), Name: fmt.Sprint("observer ", i%2)}
		observer, err := db.ClaimObserver(ctx, eventlog.ClaimObserver{Key: key, Holder: "h"})
		require.NoError(t, err)
		_, err = db.SaveObserver(ctx, eventlog.SaveObserver{Key: key, Fence: observer.Fence, Partitions: []eventlog.PartitionProgress{{Source: id, Failed: true, Error: "no"}}})
		require.NoError(t, err)

		admitted, err := db.AdmitDelivery(ctx, ack.AdmitDelivery{Key: id, Delivery: "d", Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: time.Minute}})
		require.NoError(t, err)
		_, err = db.RecordEvidence(ctx, ack.RecordEvidence{Key: id, Owner: "w", FencingVersion: admitted.Record.FencingVersion, Steps: []ack.Step{{Event: []ack.Event{ack.ResponseLost, ack.GiveUp}[i%2]}}})
		require.NoError(t, err)
	}
	return db
}

// A racing store has its observers in another order each time, as if one overtook another.
type racing struct {
	*memory.Store
	reads int
}

func (r *racing) ListObservers(ctx context.Context) ([]eventlog.ObserverStatus, error) {
	all, err := r.Store.ListObservers(ctx)
	if r.reads++; r.reads%2 == 0 {
		slices.Reverse(all)
	}
	return all, err
}

func TestPagesHaveEachItemOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &racing{Store: stuck(t)}
		whole, err := ops.List(t.Context(), db, ops.Filter{})
		require.NoError(t, err)
		require.Len(t, whole.Items, 11, "one delivery was given up for good")
		require.Empty(t, whole.Next)
		for limit := 1; limit <= 13; limit++ {
			var all []ops.Item
			for f := (ops.Filter{Limit: limit}); ; {
				page, err := ops.List(t.Context(), db, f)
				require.NoError(t, err)
				require.LessOrEqual(t, len(page.Items), limit)
				all = append(all, page.Items...)
				if f.After = page.Next; f.After == "" {
					break
				}
			}
			require.Equal(t, whole.Items, all, "limit %d", limit)
		}
		parts := 0
		for _, f := range []ops.Filter{{Kind: "job"}, {Kind: "effect"}, {Kind: "partition"}, {Kind: "delivery"}, {Trigger: "trigger/shop/eu/t"}, {State: occurrence.Waiting}} {
			page, err := ops.List(t.Context(), db, f)
			require.NoError(t, err)
			parts += len(page.Items)
			for _, i := range page.Items {
				assert.True(t, strings.HasPrefix(string(i.Subject), f.Kind))
				s := show(t, db.Store, i.Subject)
				assert.Equal(t, i.Subject, s.Items[0].Subject)
				assert.Equal(t, i.State, s.Items[0].State)
			}
		}
		assert.Equal(t, 3+3+3+2+2, parts)
		for _, f := range []ops.Filter{{Kind: "message"}, {Kind: "effect", State: occurrence.Waiting}, {Trigger: "job/1"}, {After: "x"}, {Limit: -1}} {
			_, err := ops.List(t.Context(), db, f)
			assert.ErrorIs(t, err, countersign.ErrMalformed, "%+v", f)
		}
	})
}

// An operator decides about what they have seen, and not about what it has become since.
func TestDecisionsAreAboutWhatWasSeen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := stuck(t)
		ctx := t.Context()
		page, err := ops.List(ctx, db, ops.Filter{Kind: "delivery"})
		require.NoError(t, err)
		d := ops.Decision{Action: ops.GiveUp, Subject: page.Items[0].Subject, Operator: "ann", Reason: "r"}
		_, err = ops.Do(ctx, db, d)
		require.ErrorIs(t, err, countersign.ErrMalformed)
		d.Seen = page.Items[0].Seen
		_, err = ops.Do(ctx, db, d)
		require.ErrorIs(t, err, countersign.ErrRetryable) // a worker has it
		key := "a b/0"
		r, err := db.GetEvidence(ctx, key)
		require.NoError(t, err)
		_, err = db.RecordEvidence(ctx, ack.RecordEvidence{Key: key, Owner: "w", FencingVersion: r.FencingVersion, Steps: []ack.Step{{Event: ack.Absent}, {Event: ack.AttemptBegun, Value: "b"}, {Event: ack.ResponseLost}, {Event: ack.GiveBack}}})
		require.NoError(t, err)
		_, err = ops.Do(ctx, db, d)
		changed, ok := errors.AsType[*ops.ChangedError](err)
		require.True(t, ok, "%v", err)
		assert.Equal(t, d.Subject, changed.Subject)
		d.Seen = show(t, db, d.Subject).Items[0].Seen
		item, err := ops.Do(ctx, db, d)
		require.NoError(t, err)
		assert.Equal(t, "terminal_failure", item.State)
	})
}

func TestUnknownSubjects(t *testing.T) {
	db := stuck(t)
	for _, s := range []countersign.Subject{"owner/x", "effect/x/y", "effect/a%20b%2F0/y", countersign.Subject("job/" + strings.Repeat("0", 64)), "delivery/x", "partition/shop/eu/log/x/y", "trigger/shop/eu/x"} {
		_, err := ops.Show(t.Context(), db, s, ops.ShowOptions{})
		unknown, ok := errors.AsType[*ops.UnknownSubjectError](err)
		require.True(t, ok, "%s: %v", s, err)
		assert.Equal(t, s, unknown.Subject)
	}
	s := show(t, db, "message/h/1")
	assert.Equal(t, "not_answered", s.Items[0].State)
	assert.NotEmpty(t, s.Unknown)
	for _, s := range []countersign.Subject{"", "x", "job"} {
		_, err := ops.Show(t.Context(), db, s, ops.ShowOptions{})
		assert.ErrorIs(t, err, countersign.ErrMalformed, s)
	}
	id := strings.Repeat("0", 64) // like that of a job, and it is none
	_, err := once.Do(t.Context(), db, once.Message{Handler: "h", ID: id}, func(context.Context, *memory.Tx) (int, error) { return 1, nil })
	require.NoError(t, err)
	s = show(t, db, countersign.Subject("message/h/"+id))
	assert.Len(t, s.Items, 1)
	assert.Len(t, s.Unknown, 1)
}

func TestStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := stuck(t)
		ctx := t.Context()
		_, err := ops.Do(ctx, db, ops.Decision{Action: ops.Pause, Subject: "trigger/shop/eu/t", Operator: "ann", Reason: "it is broken"})
		require.NoError(t, err)
		all, err := ops.Status(ctx, db)
		require.NoError(t, err)
		notes, stuck := map[string]string{}, 0
		for _, b := range all {
			notes[b.Kind+" "+b.Name] = b.Note
			stuck += b.Stuck
		}
		assert.Equal(t, map[string]string{
			"job trigger/shop/eu/t": "paused by ann: it is broken", "job trigger/shop//t": "", "effect ": "",
			"partition shop/eu/log/observer 0": "2 partitions are tried again", "partition shop/eu/log/observer 1": "1 partition is tried again", "delivery deliveries": "1 was given up",
		}, notes)
		assert.Equal(t, 3+3+2, stuck)
		for _, b := range all {
			if b.Kind == "partition" {
				assert.Equal(t, 3, b.Waiting)
				assert.WithinDuration(t, time.Now(), b.Since, time.Minute)
			}
		}
	})
}
