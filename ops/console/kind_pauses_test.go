package console_test

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestKindThatIsPausedInOneTenantCanBePausedInAll(t *testing.T) {
	s := newJobShop(t)
	enqueue := func(tenants ...string) {
		for _, tenant := range tenants {
			_, err := s.trial.Record(t.Context(), s.db, "", &occurrence.RecordOptions{Scope: countersign.Scope{EventStore: "default", Namespace: tenant}})
			require.NoError(t, err)
		}
	}
	enqueue("acme", "bolt", "cora")
	s.ann.get("?page=list&kind=trigger&name=trial&tenant=acme").click("Pause").submit("reason", "unpaid")
	overview := s.ann.get("?page=overview")
	assert.Contains(t, overview.text(), "Paused in 1 of 3 tenants")
	assert.NotContains(t, overview.text(), "None of its jobs begins")

	preview := overview.click("Pause")
	assert.Contains(t, preview.text(), "first such job later")
	preview.submit("reason", "outage")
	enqueue("dora")
	overview = s.ann.get("?page=overview")
	requireInOrder(t, overview.text(), "trial is paused for new tenants, by ann: outage", "Paused in 4 tenants")

	assert.Contains(t, overview.click("Resume all").submit("reason", "back").text(), "Resumed 4")
	assert.NotRegexp(t, "Paused|paused for", s.ann.get("?page=overview").text())
}

func TestPauseAndResumeOfAllTakeTheKindsOfFlows(t *testing.T) {
	s := newJobShop(t)
	for _, tenant := range []string{"acme", "bolt"} {
		_, err := s.freePeriod.Start(t.Context(), s.db, 1, &occurrence.RecordOptions{Scope: queueOf(tenant)})
		require.NoError(t, err)
	}
	const kinds = "?page=list&kind=trigger&state="
	assert.Contains(t, s.ann.get(kinds).click("Pause all").submit("reason", "outage").text(), "Paused 2")
	assert.Contains(t, s.ann.get(kinds).click("Resume all").submit("reason", "back").text(), "Resumed 2")

	preview := s.ann.get("?page=overview").click("Pause")
	assert.NotContains(t, preview.text(), "Only new tenants")
	assert.Contains(t, preview.submit("reason", "outage").text(), "Paused 2")
	assert.Contains(t, s.ann.get("?page=overview").click("Resume").submit("reason", "back").text(), "Resumed 2")
}
