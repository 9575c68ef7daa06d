package console_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPaymentInDoubtIsResolvedInTwoClicksAfterTheSearch(t *testing.T) {
	shop := incident.New(t, "")
	ann := newClient(t, shop.DB, "ann")
	const verdict = "The flow checkout order-4 is in doubt: nobody knows whether the call charge has happened."
	requireInOrder(t, ann.search("order-4").text(), verdict, shop.DoubtfulKey, "It happened", "Timeline", "place-order order-4")
	requireInOrder(t, ann.search("order-4").click("place-order order-4").text(), verdict, "Timeline")
	found := ann.search(shop.DoubtfulKey)
	assert.Contains(t, found.text(), verdict)

	found.click("It happened").submit("reason", "the bank has it", "evidence", "ch_1")
	shop.Work(t)
	assert.Contains(t, ann.search("order-4").text(), "All else that was found is done.")
	assert.Contains(t, ann.get("?page=audit").text(), "ann Resolved as happened call charge of flow:checkout order-4")
}

func TestHeldFlowIsResolvedFromTheSearchWhichShowsItsSteps(t *testing.T) {
	shop := incident.NewReturns(t, "")
	ann := newClient(t, shop.DB, "ann")
	found := ann.search("return-2")
	requireInOrder(t, found.text(), "The flow return return-2 is held", "the warehouse is away", "Steps", "send-label", "Done", "restock", "Held", "Signals", "arrived", "Taken")
	assert.NotContains(t, found.text(), "End without undoing")
	found.click("Give outcome").submit("reason", "asked", "step", "restock", "outcome", "result", "value", `"shelf 7"`)
	shop.Work(t)
	assert.Contains(t, ann.search("return-2").text(), "The flow return return-2 is done.")

	undone := ann.search("return-3").text()
	requireInOrder(t, undone, "has failed", "send-label", "Undone", "Undos", "send-label", "Done")
	assert.NotContains(t, undone, "countersign.")
}

func TestSearchHidesErrorsAndButtonsByTheOperatorsRights(t *testing.T) {
	shop := incident.New(t, "")
	for n := incident.Bounced; n <= incident.Observed; n++ {
		found := newClient(t, shop.DB, "reader").search(shop.OrderID(n))
		assert.Contains(t, found.html, `aria-label="Verdict"`)
		assert.NotContains(t, found.html, incident.Secret)
		assert.NotContains(t, found.html, "page=action")
		assert.NotContains(t, found.html, "page=erase")
	}
	handler, err := console.New(shop.DB, console.Options{Authenticate: func(*http.Request) (console.Operator, error) {
		return console.Operator{Name: "eve", MayErase: true}, nil
	}})
	require.NoError(t, err)
	res := httptest.NewRecorder()
	handler.ServeHTTP(res, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/?page=search&q=order-1", nil))
	assert.Contains(t, res.Body.String(), `href="?page=erase&amp;id=order-1"`)
}

func TestSearchListsPrefixesAndSaysHowFarItHasLookedForAKey(t *testing.T) {
	ann := newClient(t, incident.New(t, "").DB, "ann")
	prefix := ann.search("order-")
	assert.Contains(t, prefix.text(), "6 records for order-")
	assert.NotContains(t, prefix.html, `aria-label="Verdict"`)
	assert.Contains(t, ann.search(strings.Repeat("ab", 16)).text(), "An idempotency key is a hash")
}

func TestConflictNamesTheOperatorWhoWasFirstButNoEarlierOne(t *testing.T) {
	shop := incident.New(t, "")
	found := newClient(t, shop.DB, "blind").search("order-1")
	late := found.click("Cancel")

	action, fields := found.click("Retry").form("reason", "there is room again")
	found.as("ann").send(http.MethodPost, action, fields, sameOrigin)
	informed := found.click("Cancel")
	shop.Work(t)

	conflict := late.submit("reason", "a test")
	assert.Equal(t, http.StatusConflict, conflict.status)
	assert.Regexp(t, `Somebody was first: ann retried it at .* UTC: there is room again`, conflict.text())
	assert.Contains(t, found.click("Retry").text(), "Somebody was first: ann", "the link is out of date")

	conflict = informed.submit("reason", "a test")
	assert.Equal(t, http.StatusConflict, conflict.status)
	assert.NotContains(t, conflict.text(), "Somebody was first")
}

func TestAuditLogDoesNotNameWhatWasErased(t *testing.T) {
	shop := incident.New(t, "")
	ann := newClient(t, shop.DB, "ann")
	ann.search("order-1").click("Retry").submit("reason", "repaired")
	items, err := ops.Find(t.Context(), shop.DB, "order-1")
	require.NoError(t, err)
	assert.Contains(t, ann.get("?page=audit").text(), "send-invoice order-1")
	for _, i := range items {
		_, err := ops.Do(t.Context(), shop.DB, ops.Decision{Action: ops.Erase, Subject: i.Subject, Operator: "ann", Reason: "asked"})
		require.NoError(t, err)
	}
	log := ann.get("?page=audit").text()
	assert.Contains(t, log, "ann Erased")
	assert.NotContains(t, log, "order-1")
}

func TestOutboxMessageShowsItsCauseAndItsTenant(t *testing.T) {
	db := memory.New()
	require.NoError(t, relay.Send(countersign.WithCause(t.Context(), "message/place/msg-1"), db, relay.Message{Kind: "mail", Key: "ann", ID: "1", Tenant: "acme"}))
	ann := newClient(t, db, "ann")
	subject := countersign.NewSubject(countersign.EffectSubject, relay.OwnerOfKey("ann"), "1")
	for _, query := range []string{"?page=list&kind=effect&state=pending&tenant=acme", "?page=story&subject=" + url.QueryEscape(string(subject))} {
		assert.Regexp(t, `tenant\s+acme\s*sent by\s+place msg-1`, ann.get(query).text())
	}
}

func TestSearchKnowsADataSubject(t *testing.T) {
	db := memory.New()
	require.NoError(t, relay.Send(countersign.WithDataSubject(t.Context(), "ada"), db, relay.Message{Kind: "mail", ID: "1"}))
	ann := newClient(t, db, "ann")
	found := ann.search("ada")
	assert.Contains(t, found.text(), "ada is the data subject of 1 record")
	assert.NotContains(t, found.text(), "Nothing is called")
	assert.NotContains(t, found.html, "page=erase", "ann may not erase")
	assert.Contains(t, ann.search("bob").text(), "Nothing is called bob")
}

func TestSearchNamesADataSubjectThatIsAlsoAnID(t *testing.T) {
	s := newJobShop(t)
	for _, id := range []string{"ada", "order-1"} {
		_, err := s.trial.Record(t.Context(), s.db, "", &occurrence.RecordOptions{ID: id, DataSubject: "ada"})
		require.NoError(t, err)
	}
	requireInOrder(t, s.ann.search("ada").text(), "trial ada", "ada is also the data subject of 2 records")
}

func TestSearchDoesNotDenyTheCausesOfErasedJobs(t *testing.T) {
	s := newJobShop(t)
	first := countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.DefaultScope(), "trial", "order-1"))
	second := countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.DefaultScope(), "invoice", "order-1"))
	for job, ctx := range map[*occurrence.Job[string]]context.Context{s.trial: t.Context(), s.invoice: countersign.WithCause(t.Context(), first)} {
		_, err := job.Record(ctx, s.db, "", &occurrence.RecordOptions{ID: "order-1"})
		require.NoError(t, err)
	}
	for _, subject := range []countersign.Subject{first, second} {
		_, err := ops.Do(t.Context(), s.db, ops.Decision{Action: ops.Erase, Subject: subject, Operator: "ann", Reason: "request 17"})
		require.NoError(t, err)
	}
	assert.Contains(t, s.ann.search("order-1").text(), "Some are erased, so the store may no longer know")
}
