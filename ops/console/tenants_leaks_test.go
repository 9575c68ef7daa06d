package console_test

import (
	"fmt"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/viewer"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests are about the traces of a hidden tenant that no marker shows: causes, counts and cursors.

func TestTimelineStopsAtAHiddenCause(t *testing.T) {
	m := newMarket(t)
	c := tenantClient(t, m.db, shownTenant)
	followUp := occurrence.Define[int]("follow-up", occurrence.JobOptions{})
	for _, subjects := range m.subjects {
		for _, cause := range subjects {
			ctx := countersign.WithCause(t.Context(), cause)
			job, err := followUp.Record(ctx, m.db, 1, &occurrence.RecordOptions{Scope: queueOf(shownTenant)})
			require.NoError(t, err)
			page := c.get(storyOf(countersign.NewSubject(countersign.JobSubject, job.ID)))
			assert.Contains(t, page.text(), "was caused by a record that this console does not show", cause)
		}
	}
}

func TestTenantWithoutRecordsCountsNothing(t *testing.T) {
	whole := newMarket(t).db
	db := &viewer.Console{Backend: whole, Carrier: port.Pass(whole), Tenant: "newcomer", ShowsOwner: func(string) bool { return false }}
	for _, kind := range []string{"", "job", "effect", "partition", "delivery", "schedule", "trigger", "owner"} {
		counts, err := ops.Count(t.Context(), db, ops.Filter{Kind: kind})
		require.NoError(t, err)
		for _, c := range counts {
			assert.Equal(t, ops.StateCount{State: c.State}, c, kind)
		}
	}
	overview, err := ops.ReadOverview(t.Context(), db)
	require.NoError(t, err)
	assert.Empty(t, overview.Places)
}

func TestOverviewCountsTheTenantsPartOfSharedPlaces(t *testing.T) {
	whole := newMarket(t).db
	db := &viewer.Console{Backend: whole, Carrier: port.Pass(whole), Tenant: hiddenTenant, ShowsOwner: func(owner string) bool { return owner == "zork-private-owner" }}
	overview, err := ops.ReadOverview(t.Context(), db)
	require.NoError(t, err)
	got := map[string]string{}
	for _, p := range overview.Places {
		if p.Kind != ops.TriggerPlace && p.Kind != ops.SchedulePlace && p.Kind != ops.ObserverPlace {
			got[p.Kind+" "+p.Name] = fmt.Sprintf("%d waiting, %d failing, %d stuck", p.Waiting, p.Failing, p.Stuck)
		}
	}
	assert.Equal(t, map[string]string{
		"relay mail":                    "1 waiting, 1 failing, 1 stuck",
		"gate countersign.call":         "0 waiting, 0 failing, 2 stuck",
		"projection sales":              "0 waiting, 0 failing, 1 stuck",
		"new_jobs countersign.new_jobs": "1 waiting, 0 failing, 1 stuck",
	}, got)
}

func TestCursorNamesNoHiddenRecord(t *testing.T) {
	db := memory.New()
	for n := range 50 {
		tenant := []string{shownTenant, hiddenTenant, hiddenTenant}[n%3]
		require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail", Tenant: tenant, Key: fmt.Sprint(n, tenant)}))
	}
	seen := map[countersign.Subject]bool{}
	var cursors []string
	for f := (ops.Filter{Kind: countersign.EffectSubject, State: "pending", Limit: 5}); ; {
		page, err := ops.List(t.Context(), &viewer.Console{Backend: db, Carrier: port.Pass(db), Tenant: shownTenant}, f)
		require.NoError(t, err)
		for _, i := range page.Items {
			assert.Equal(t, shownTenant, i.Tenant)
			seen[i.Subject] = true
		}
		if f.After = page.Next; page.Next == "" {
			break
		}
		cursors = append(cursors, page.Next)
	}
	assert.Len(t, seen, 17)
	assert.Equal(t, []string{"effect 5", "effect 10", "effect 15"}, cursors)
}

func TestTenantsWithOneKeySeeOnlyTheirOwnMessages(t *testing.T) {
	db := memory.New()
	for _, tenant := range []string{shownTenant, hiddenTenant} {
		m := relay.Message{Kind: "mail", Key: "order-7", ID: "to-" + tenant, Tenant: tenant, Payload: []byte(tenant + "-text")}
		require.NoError(t, relay.Send(t.Context(), db, m))
	}
	claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimed[0].Lease, Failed: "to-" + shownTenant, Error: "refused"})
	require.NoError(t, err)

	c := tenantClient(t, db, shownTenant)
	for _, link := range []string{"?page=search&q=order-7", "?page=list&kind=effect&state=pending", "?page=erase&id=order-7&scan=yes"} {
		page := c.get(link)
		assert.Contains(t, page.html, "to-acme", link)
		assert.NotContains(t, page.html, hiddenTenant, link)
		assert.NotContains(t, page.text(), "more message", link)
	}
}
