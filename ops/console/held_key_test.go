package console_test

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
)

func TestOperatorsLearnForWhichParkedMessageAKeyWaits(t *testing.T) {
	db, ctx := memory.New(), t.Context()
	for _, id := range []string{"placed", "cancelled"} {
		require.NoError(t, relay.Send(ctx, db, relay.Message{Kind: "orders", Key: "42", ID: id}))
	}
	claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Failed: "placed", Error: "too large", Park: true})
	require.NoError(t, err)
	subjectOf := func(id string) countersign.Subject {
		return countersign.NewSubject(countersign.EffectSubject, relay.OwnerOfKey("42"), id)
	}
	get := func(h http.Handler) string {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
		return w.Body.String()
	}

	story, err := ops.Show(ctx, db, subjectOf("cancelled"), ops.ShowOptions{})
	require.NoError(t, err)
	require.Len(t, story.Items, 2)
	assert.Contains(t, story.Items[0].Note, "It waits for the parked message "+string(subjectOf("placed")))
	assert.Contains(t, story.Items[1].Note, "1 more message waits behind it.")

	story, err = ops.Show(ctx, db, countersign.NewSubject(countersign.OwnerSubject, relay.OwnerOfKey("42")), ops.ShowOptions{})
	require.NoError(t, err)
	waiting := story.Items[len(story.Items)-1]
	assert.Contains(t, waiting.Note, "It waits for the parked message "+string(subjectOf("placed")))
	pending, err := ops.List(ctx, db, ops.Filter{Kind: countersign.EffectSubject, State: "pending"})
	require.NoError(t, err)
	require.Len(t, pending.Items, 1)
	assert.Equal(t, "the parked message "+string(subjectOf("placed")), pending.Items[0].WaitsFor)

	monitor := observe.New(db, observe.Options{})
	assert.Contains(t, get(monitor.Handler(observe.Limits{Stuck: true})), "wait for a parked one: 1")
	assert.Contains(t, get(monitor.Handler(observe.Limits{EffectAge: time.Nanosecond})), "behind a parked one")

	ann := func(*http.Request) (console.Operator, error) { return console.Operator{Name: "ann"}, nil }
	page, err := console.New(db, console.Options{Authenticate: ann})
	require.NoError(t, err)
	assert.Contains(t, get(page), "Later messages with the same key wait for a parked message.")
}

func TestTenantsOverviewBlamesTheParkedMessage(t *testing.T) {
	s := newJobShop(t)
	for _, m := range []relay.Message{{ID: "first", Tenant: "acme"}, {ID: "second", Tenant: "acme"}, {ID: "third", Tenant: "bolt"}} {
		m.Kind, m.Key = "orders", "42"
		require.NoError(t, relay.Send(t.Context(), s.db, m))
	}
	claimed, err := s.db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	_, err = s.db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimed[0].Lease, Failed: "first", Error: "too large", Park: true})
	require.NoError(t, err)
	s.Advance(time.Hour)

	for tenant, want := range map[string]string{
		"acme": "Later messages with the same key wait for a parked message",
		"bolt": "Messages in 1 key wait for a parked message",
	} {
		overview := tenantClient(t, s.db, tenant).get("").text()
		assert.Contains(t, overview, want)
		assert.NotRegexp(t, "listed process|Work has waited", overview)
	}
}

func TestOperatorsLearnForWhichFailingJobAKeyWaits(t *testing.T) {
	s := newJobShop(t)
	for _, id := range []string{"ann-grant", "ann-revoke", "bob-grant", "bob-revoke"} {
		_, err := s.trial.Record(t.Context(), s.db, "it is down", &occurrence.RecordOptions{ID: id, OrderKey: id[:3]})
		require.NoError(t, err)
	}
	_, err := s.worker.RunDue(t.Context())
	require.NoError(t, err)

	requireInOrder(t, s.ann.get(jobList+"&state=behind_order_key").text(),
		"trial ann-revoke", "waits for trial ann-grant, which is failing", "trial bob-revoke", "waits for trial bob-grant, which is failing")
	assert.Contains(t, s.ann.get("").text(), "It is failing, and keeps its key")
	subjectOf := func(id string) countersign.Subject {
		return countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.DefaultScope(), "trial", id))
	}
	story, err := ops.Show(t.Context(), s.db, subjectOf("bob-revoke"), ops.ShowOptions{})
	require.NoError(t, err)
	assert.Contains(t, story.Items[0].Note, string(subjectOf("bob-grant"))+", which is failing")
	assert.Contains(t, story.Verdict.Text, "The job trial bob-grant is retrying")
}
