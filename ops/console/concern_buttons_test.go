package console_test

import (
	"html"
	"regexp"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestListFindsAnErrorBehindManyOlderFailures(t *testing.T) {
	tier.Slow(t)
	n := newNight(t, occurrence.JobOptions{Attempts: 1, Concurrency: 100})
	n.record("old", 1_050, "customer is blocked", occurrence.RecordOptions{})
	n.work()
	n.Advance(time.Hour)
	n.record("new", 7, "no VAT number", occurrence.RecordOptions{})
	n.work()

	group := n.ann.get("").click("7+")
	assert.Contains(t, group.text(), "mail new-0")
	assert.Regexp(t, `name="since" value="\d`, group.html, "the list begins at the group, however many failures are older")
	assert.Contains(t, n.ann.get("?page=list&kind=job&error=VAT").text(), "mail new-0")
}

func TestButtonsOfACardCountOnlyJobsInTheirDelay(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{Backoff: inAnHour})
	n.record("early", 4, "down", occurrence.RecordOptions{})
	n.work()
	n.Advance(40 * time.Minute)
	n.record("late", 6, "down", occurrence.RecordOptions{})
	n.work()
	n.Advance(30 * time.Minute)
	overview := n.ann.get("")
	assert.Contains(t, overview.click("Run these 6 now").text(), "6 records")
	assert.Contains(t, overview.click("Run all now").text(), "6 records")

	n.Advance(time.Hour)
	assert.NotContains(t, n.ann.get("").main(), "action=run", "all are due")
}

func TestCardOffersNoRunIfTheStoreCannotEndADelay(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{Backoff: inAnHour})
	n.record("order", 60, "down", occurrence.RecordOptions{})
	n.work()
	overview := newClient(t, struct {
		store.Backend
		port.Carrier
	}{n.db, port.Pass(n.db)}, "ann").get("")
	assert.Contains(t, cardsOf(overview), "60 jobs are failing")
	assert.NotContains(t, overview.main(), "action=run")
}

func TestSendNowOfMessagesWithoutAKindTakesOnlyThese(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{})
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}
	for owner, kind := range map[string]string{"a": "", "b": "sms"} {
		_, err := n.db.CommitOwner(t.Context(), durable.Commit{
			Owner: owner, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(payload),
			Effects: []durable.Intent{{ID: "e", Kind: kind, Payload: payload}},
		})
		require.NoError(t, err)
	}
	claim := func() []relay.Claimed {
		claimed, err := n.db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 10})
		require.NoError(t, err)
		return claimed
	}
	for _, c := range claim() {
		_, err := n.db.SettleEffects(t.Context(), relay.SettleEffects{Lease: c.Lease, Failed: c.Publications[0].Effect.ID, Error: "refused"})
		require.NoError(t, err)
	}
	n.ann.get("?page=overview&kind=relay&name=").click("Send now").submit("reason", "the broker is back")
	due := claim()
	require.Len(t, due, 1)
	assert.Empty(t, due[0].Publications[0].Effect.Kind)
}

// A team that moves a job kind to flows runs both under one name for a while.
func TestButtonsOfAJobKindLeaveTheFlowsOfItsNameAlone(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{Attempts: 1})
	mails := flow.Define[string, string]("mail", flow.Options{})
	_, err := mails.Start(t.Context(), n.db, "", &occurrence.RecordOptions{ID: "the-flow"})
	require.NoError(t, err)
	n.record("order", 2, "", occurrence.RecordOptions{})
	n.record("order", 3, "", inTenant("acme"))

	row := n.ann.get("?page=overview&kind=trigger")
	due := row.click("5 due").text()
	assert.Contains(t, due, "mail order-2")
	assert.NotContains(t, due, "the-flow")

	pause := regexp.MustCompile(`href="(\?page=bulk[^"]*action=pause)"`).FindStringSubmatch(row.html)
	require.NotNil(t, pause)
	assert.Contains(t, finish(n.ann.get(html.UnescapeString(pause[1])).submit("reason", "migration")).text(), "Paused 2")
	paused, err := ops.List(t.Context(), n.db, ops.Filter{Kind: countersign.TriggerSubject, State: "paused"})
	require.NoError(t, err)
	require.Len(t, paused.Items, 2)
	for _, item := range paused.Items {
		assert.Equal(t, "mail", item.Name)
	}
}
