package console_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStaleFormDoesNotEndAFlowThatAColleagueUndoes(t *testing.T) {
	for _, isBulk := range []bool{false, true} {
		t.Run(fmt.Sprint("bulk: ", isBulk), func(t *testing.T) {
			d := newDesk(t)
			story := d.start("held")
			open := func() page {
				if isBulk {
					return d.ann.get("?page=list&kind=job&state=waiting&name=payout").click("End all without undoing")
				}
				return story.click("End without undoing")
			}
			stale := open()
			subject := countersign.Subject(story.url.Query().Get("subject"))
			d.Advance(time.Second)
			_, err := ops.Do(t.Context(), d.db, ops.Decision{Action: ops.Undo, Subject: subject, Operator: "bob", Reason: "refund"})
			require.NoError(t, err)
			hasEndedAfter := func(form page) bool {
				form.submit("reason", "a test", "without_undo", "yes")
				_, hasEnded, _ := payout.Ref("held").Result(t.Context(), d.db) // the error is the flow's
				return hasEnded
			}
			assert.False(t, hasEndedAfter(stale))
			assert.True(t, hasEndedAfter(open()), "a form that was opened since")
		})
	}
}

func TestFormOfAnUndoWarnsOfAHeldFlow(t *testing.T) {
	d := newDesk(t)
	assert.Contains(t, d.start("held").click("Cancel and undo").html, `id="undo-warning"`)
	assert.NotContains(t, d.start("busy").click("Cancel and undo").html, `id="undo-warning"`)
}

func TestAnswerOfAnUndoWarnsOfAHeldFlow(t *testing.T) {
	d := newDesk(t)
	assert.Contains(t, d.start("held").click("Cancel and undo").submit("reason", "a test").text(), "can stay held")
	assert.NotContains(t, d.start("busy").click("Cancel and undo").submit("reason", "a test").html, `id="caveat"`)
}

func TestPreviewsOfARetryHaveTheOrderOfAKey(t *testing.T) {
	s := newJobShop(t)
	work := func() {
		s.Advance(time.Second)
		_, err := s.worker.RunDue(t.Context())
		require.NoError(t, err)
	}
	for _, id := range []string{"first", "second", "third"} {
		_, err := s.invoice.Record(t.Context(), s.db, "550", &occurrence.RecordOptions{ID: id, OrderKey: "account"})
		require.NoError(t, err)
		work()
	}
	s.ann.get(jobList).click("Retry").submit("reason", "is it back?")
	work()
	list := s.ann.get(jobList)
	requireInOrder(t, list.text(), "invoice second", "invoice third", "invoice first")
	for _, preview := range []page{list.click("Retry all"), list.tick("retry", list.picks()...)} {
		requireInOrder(t, preview.text(), "invoice first", "invoice second", "invoice third")
	}
}

func TestButtonsForAllAndForTickedCallsDiffer(t *testing.T) {
	d := newDesk(t)
	d.start("in-doubt")
	list := d.ann.get("?page=list&kind=delivery")
	assert.Contains(t, list.html, ">None happened</a>")
	assert.Contains(t, list.html, ">None of the selected happened</button>")
}

func TestListGivesAdviceOnceForEachState(t *testing.T) {
	s := newJobShop(t)
	for n, key := range []string{"a. The same. 1", "a. The same. 1", "a. The same. 2", "a. The same. 2"} {
		options := &occurrence.RecordOptions{ID: fmt.Sprint(n), OrderKey: key}
		_, err := s.trial.Record(t.Context(), s.db, "550", options)
		require.NoError(t, err)
	}
	s.run(s.trial, "")
	form := s.ann.get("?page=list&kind=trigger&name=trial").click("Pause")
	form.submit("reason", "outage")

	text := s.ann.get("?page=list&kind=job&state=waiting").text()
	const paused = "Each job: Its job kind is paused"
	requireInOrder(t, text, "Behind an order key "+paused, "Retrying "+paused, "Select all")
	assert.Equal(t, 2, strings.Count(text, "is paused"))
	for _, key := range []string{"a. The same. 1", "a. The same. 2"} {
		assert.Contains(t, text, fmt.Sprintf("It waits for another unfinished job with the order key %q.", key), "a row keeps what is its own")
	}
}

func TestRowsOfDeadLettersHaveTheirOwnStoredErrors(t *testing.T) {
	const reason = "no attempts left: *errors.errorString"
	db := memory.New()
	keep := func(id, delivery string, content deadletter.Content) {
		origin := deadletter.Origin{Key: "orders:" + id, MessageID: id, Delivery: delivery, Handler: "orders", Reason: reason}
		_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: origin.Key, Delivery: delivery, Malformed: reason, Refusal: ack.Exhausted})
		require.NoError(t, err)
		_, err = port.Of(db).Letters().KeepLetter(t.Context(), deadletter.Letter{Origin: origin, Content: content})
		require.NoError(t, err)
	}
	severalParts := []deadletter.Header{{Name: "Large", Value: make([]byte, 512<<10)}}
	keep("1", "a", deadletter.Content{Body: []byte("one"), ErrorText: "private column"})
	keep("1", "b", deadletter.Content{Body: []byte("another"), ErrorText: "private currency"})
	keep("2", "c", deadletter.Content{Headers: severalParts, ErrorText: "private address"})
	keep("3", "d", deadletter.Content{})

	errorsOf := func(f ops.Filter) map[string]string {
		f.Kind = countersign.DeliverySubject
		listed, err := ops.List(t.Context(), db, f)
		require.NoError(t, err)
		byTitle := map[string]string{}
		for _, item := range listed.Items {
			byTitle[item.Title] = strings.TrimPrefix(item.Error, "no attempts left: ")
		}
		return byTitle
	}
	assert.Equal(t, map[string]string{
		"exhausted a": "private column", "exhausted b": "private currency", "exhausted c": "private address", "exhausted d": "*errors.errorString",
	}, errorsOf(ops.Filter{State: "refused", Payloads: true}))
	assert.NotContains(t, fmt.Sprint(errorsOf(ops.Filter{State: "refused"})), "private")
	assert.Empty(t, errorsOf(ops.Filter{State: "refused", Payloads: true, Error: "private"}))

	const list = "?page=list&kind=delivery&state=dead_letter"
	ann := newClient(t, db, "ann")
	assert.Contains(t, ann.get(list).text(), "no attempts left: private address")
	assert.NotContains(t, ann.as("blind").get(list).html, "private")
}
