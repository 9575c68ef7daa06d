package console_test

import (
	"net/http"
	"net/url"
	"strconv"
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDeadLettersNeedTheRightToPayloads(t *testing.T) {
	db := memory.New()
	letters := port.Of(db).Letters()
	origin := deadletter.Origin{Key: "orders:order-1", MessageID: "order-1", Delivery: "d", Reason: "private reason"}
	content := deadletter.Content{Subject: "private subject", Headers: []deadletter.Header{{Name: "From", Value: []byte("private header")}}, Body: []byte("private body")}
	_, err := letters.KeepLetter(t.Context(), deadletter.Letter{Origin: origin, Content: content})
	require.NoError(t, err)
	for range 10 {
		_, err = letters.CountFailure(t.Context(), deadletter.Message{Handler: "orders", ID: "order-2"}, "private error")
		require.NoError(t, err)
	}

	ann := newClient(t, db, "ann")
	assert.Contains(t, ann.search("order-2").text(), "Failing")
	story := ann.search("order-1").click("orders:order-1").text()
	for _, private := range []string{"reason", "subject", "header", "body"} {
		assert.Contains(t, story, "private "+private)
	}
	blind := ann.as("blind")
	assert.Contains(t, blind.search("order-1").click("orders:order-1").text(), "payload hidden from you")
	for _, p := range blind.crawl("", "?page=search&q=order") {
		require.Equal(t, http.StatusOK, p.status, p.url.String())
		assert.NotContains(t, p.html, "private", p.url.String())
	}
}

func TestReplayNeedsTheRightToAct(t *testing.T) {
	db := memory.New()
	origin := deadletter.Origin{Key: "orders:order-1", MessageID: "order-1", Delivery: "d", Handler: "orders"}
	_, err := port.Of(db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin})
	require.NoError(t, err)
	ann := newClient(t, db, "ann")
	link := func(action string) string {
		return "?page=action&action=" + action + "&subject=delivery/orders:order-1"
	}
	assert.Equal(t, http.StatusForbidden, ann.as("reader").send(http.MethodPost, link("replay"), url.Values{"reason": {"fixed"}}, nil).status)

	preview := ann.get(link("replay"))
	assert.Contains(t, preview.submit("reason", "fixed").text(), "Its replay was requested")
	assert.Equal(t, http.StatusConflict, preview.submit("reason", "a double click").status)
	assert.Contains(t, ann.get(link("withdraw")).submit("reason", "too early").text(), "Fix the cause, and then replay it")
}

func TestOverviewOffersReplayBehindConflicts(t *testing.T) {
	db := memory.New()
	for n, why := range []ack.Refusal{ack.Conflict, ack.Conflict, ack.Conflict, ack.Exhausted} {
		id := strconv.Itoa(n)
		origin := deadletter.Origin{Key: "orders:" + id, MessageID: id, Delivery: "d", Handler: "orders"}
		_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: origin.Key, Delivery: "d", Malformed: "no", Refusal: why})
		require.NoError(t, err)
		_, err = port.Of(db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin})
		require.NoError(t, err)
	}
	assert.Contains(t, newClient(t, db, "ann").get("").click("Replay all").text(), "Replay: 1 record")
}

func TestDeadLettersAreGroupedByTheirStoredTexts(t *testing.T) {
	db := memory.New()
	for n, text := range []string{"no such street", "no such street", "the card has expired"} {
		id := strconv.Itoa(n)
		origin := deadletter.Origin{Key: "orders:" + id, MessageID: id, Delivery: "d", Handler: "orders", Reason: "*errors.errorString"}
		_, err := port.Of(db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin, Content: deadletter.Content{ErrorText: text}})
		require.NoError(t, err)
	}
	const letters = "?page=list&kind=delivery&state=dead_letter"
	ann := newClient(t, db, "ann")
	list := ann.get(letters)
	assert.NotContains(t, list.text(), "errorString")
	requireInOrder(t, list.text(), "By error", "2 no such street", "1 the card has expired")

	group := list.click("Show")
	assert.Equal(t, 2, group.numRows())
	assert.Contains(t, group.currentTab(), " 2")
	assert.Contains(t, group.click("Replay all").text(), "Replay: 2 records")
	assert.Equal(t, 3, ann.get(letters+"&error=errorString").numRows(), "the stored error still matches")
	assert.NotContains(t, ann.as("blind").get(letters).html, "street")
}
