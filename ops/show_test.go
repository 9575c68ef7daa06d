package ops_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func stages(s ops.Story) (all []string) {
	for _, e := range s.Entries {
		all = append(all, e.Stage+" "+e.What)
	}
	return all
}

// hasSecret reports whether a story has the word "secret" outside of the fields that can quote a payload.
func hasSecret(t *testing.T, s ops.Story) bool {
	t.Helper()
	for n := range s.Items {
		s.Items[n].Error = ""
	}
	for n := range s.Entries {
		s.Entries[n].Error = ""
	}
	text, err := json.Marshal(s)
	require.NoError(t, err)
	return strings.Contains(string(text), "secret")
}

func TestStoryHasStagesAndLinks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		ctx := t.Context()
		require.NoError(t, relay.Send(ctx, db, relay.Message{Kind: "quoted", Key: "42", ID: "earlier"}))
		time.Sleep(time.Hour)
		_, err := once.Do(ctx, db, once.Message{Handler: "order", ID: "42", PublishedAt: time.Now()}, func(ctx context.Context, tx *memory.Tx) (string, error) {
			time.Sleep(time.Second)
			err := tx.Record(ctx, "charge", "42", "secret")
			time.Sleep(time.Second)
			err = errors.Join(err, relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: "42", ID: "m", Payload: []byte("secret")}))
			time.Sleep(time.Second)
			return "secret", err
		})
		require.NoError(t, err)
		time.Sleep(time.Second)
		w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
		occurrence.Handle(w, "charge", func(ctx context.Context, _ string, job occurrence.Claimed) error {
			_, err := db.RecordEffect(ctx, receipt.RecordEffect{Effect: job.Effect(countersign.Namespace{EventStore: "default", Name: "default"}, "card"), Reasons: []string{"secret is wrong"}})
			return errors.Join(err, errors.New("secret was declined"))
		})
		_, err = w.RunDue(ctx)
		require.NoError(t, err)

		s := show(t, db, "message/order/42")
		assert.Equal(t, []string{"request published", "job recorded", "effect requested", "commit answered", "receipt receipt", "job due"}, stages(s))
		require.Len(t, s.Items, 4)
		assert.Equal(t, s.Items[0].Subject, s.Items[1].Cause)
		assert.Equal(t, "placed with the key 42", s.Items[2].Title)
		recorded := s.Entries[1]
		assert.Equal(t, s.Items[0].Subject, recorded.Link)
		assert.True(t, recorded.HasPayload)
		assert.Nil(t, recorded.Payload)
		assert.Equal(t, "secret is wrong", s.Entries[4].Error)
		assert.True(t, s.Entries[4].Failed)
		assert.Equal(t, "secret was declined", s.Entries[5].Error)
		assert.True(t, s.Entries[5].Planned)
		assert.False(t, hasSecret(t, s))
	})
}

// A story looks at a limited number of jobs. These are the ones at the beginning and at the end, and the one with the message's id.
func TestStoryFindsItsJobsAmongManyOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newShop(t)
		ctx := t.Context()
		caused := countersign.WithCause(ctx, "message/order/42")
		var want []countersign.Subject
		for i := range 60 {
			var others []occurrence.Record
			for n := range 50 {
				others = append(others, occurrence.Record{Trigger: "b", IdempotencyID: fmt.Sprint(i, " ", n), Payload: []byte("1")})
			}
			_, err := db.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: tenant(i % 3), Records: others})
			require.NoError(t, err)
			if id := map[int]string{0: "first", 30: "42", 59: "last"}[i]; id != "" {
				recorded, err := db.RecordOccurrences(caused, occurrence.RecordOccurrences{Scope: tenant(1), Records: []occurrence.Record{{Trigger: "a", IdempotencyID: id, Payload: []byte("1")}}})
				require.NoError(t, err)
				want = append(want, countersign.NewSubject(countersign.JobSubject, recorded[0].ID))
			}
			time.Sleep(100 * time.Millisecond)
		}
		_, err := once.Do(ctx, db, once.Message{Handler: "order", ID: "42"}, func(context.Context, *memory.Tx) (int, error) { return 1, nil })
		require.NoError(t, err)
		s := show(t, db, "message/order/42")
		assert.Equal(t, want, subjects(s.Items[1:4]))
		assert.Contains(t, strings.Join(s.Unknown, " "), "Too many jobs")
	})
}

func TestStoryHasTheJobsOfAHandlerThatHasFailed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
		occurrence.Handle(w, "a", func(ctx context.Context, _ int, _ occurrence.Claimed) error {
			err := occurrence.RecordFollowUp(ctx, db, "b", "early", 1)
			time.Sleep(2 * time.Minute)
			return occurrence.Never(errors.Join(err, errors.New("no")))
		})
		require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "a", "1", 1))
		_, err := w.RunDue(t.Context())
		require.NoError(t, err)
		s := show(t, db, listAll(t, db, ops.Filter{})[0].Subject)
		assert.Equal(t, "b early", s.Items[1].Title)
	})
}

func TestStoryHasItsActsAmongManyOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := quarantined(t, 1)
		d := decide(ops.Retry)
		d.Subject = listAll(t, db, ops.Filter{})[0].Subject
		for i := range 1200 {
			act := audit.Act{Operator: "bob", Action: "other"}
			if i == 0 || i == 600 || i == 1199 {
				act = audit.Act{Operator: "bob", Action: fmt.Sprint("note-", i), Subject: d.Subject}
			}
			require.NoError(t, db.RecordAct(t.Context(), act))
			if i == 650 {
				_, err := ops.Do(t.Context(), db, d)
				require.NoError(t, err)
			}
			time.Sleep(time.Second)
		}
		acts := func(s ops.Story) []string {
			return slices.DeleteFunc(stages(s), func(stage string) bool { return !strings.HasPrefix(stage, "act ") })
		}
		s := show(t, db, d.Subject)
		assert.Equal(t, []string{"act note-0", "act retry", "act note-1199"}, acts(s))
		assert.Contains(t, strings.Join(s.Unknown, " "), "some of their actions can be missing")
		s, err := ops.Show(t.Context(), db, d.Subject, ops.ShowOptions{Limit: -1})
		require.NoError(t, err)
		assert.Equal(t, []string{"act note-0", "act note-600", "act retry", "act note-1199"}, acts(s))
	})
}

func TestStoryOfAJobWithReceiptsInManyTenants(t *testing.T) {
	db := newShop(t)
	job := record(t, db, countersign.Application("shop"), occurrence.Record{Trigger: "a", IdempotencyID: "1"})
	claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.Application("shop"), Worker: "w"})
	require.NoError(t, err)
	for i := range 20 {
		record(t, db, tenant(i), occurrence.Record{Trigger: "a", IdempotencyID: "1"})
		ns := countersign.Namespace{EventStore: "shop", Name: tenant(i).Namespace}
		_, err := db.RecordEffect(t.Context(), receipt.RecordEffect{Effect: claimed[0].Effect(ns, "e"), Reasons: []string{"no"}})
		require.NoError(t, err)
		assert.Equal(t, i+1, strings.Count(strings.Join(stages(show(t, db, job)), ","), "receipt receipt"))
	}
}

func TestOutboxMessagesOfAKeyAreErased(t *testing.T) {
	db := memory.New()
	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "placed", Key: "42"}))
	claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimed[0].Lease, Failed: claimed[0].Publications[0].Effect.ID, Park: true})
	require.NoError(t, err)
	outcome, err := ops.DoAll(t.Context(), db, decide(ops.Skip), listAll(t, db, ops.Filter{}), nil)
	require.NoError(t, err)
	require.Equal(t, 1, outcome.Done)

	found, err := ops.Find(t.Context(), db, "42")
	require.NoError(t, err)
	require.Len(t, found, 1)
	assert.Equal(t, "outbox messages with the key 42", found[0].Title)
	assert.Equal(t, []ops.Action{ops.Erase}, found[0].Actions)
	d := decide(ops.Erase)
	d.Subject = found[0].Subject
	item, err := ops.Do(t.Context(), db, d)
	require.NoError(t, err)
	assert.Equal(t, "erased", item.State)
	effects, err := db.ListEffects(t.Context(), relay.ListEffects{Owner: relay.OwnerOfKey("42")})
	require.NoError(t, err)
	assert.Empty(t, effects)
}
