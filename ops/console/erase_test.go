package console_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const eraseLink = "?page=erase&id=customer-7"

var (
	profileJob = occurrence.Define[string]("sync-profile", occurrence.JobOptions{})
	eraser     = console.Operator{Name: "eve", MayErase: true}
)

func clientOf(t *testing.T, db store.Backend, operator console.Operator) client {
	t.Helper()
	handler, err := console.New(db, console.Options{
		Timeout: time.Minute, Logger: slog.New(slog.DiscardHandler), Authenticate: func(*http.Request) (console.Operator, error) { return operator, nil },
	})
	require.NoError(t, err)
	return client{t: t, handler: handler, base: "http://shop.example/"}
}

func recordProfile(t *testing.T, db store.Backend, o occurrence.RecordOptions) {
	t.Helper()
	_, err := profileJob.Record(t.Context(), db, "erase-me@example.com", &o)
	require.NoError(t, err)
}

// withProfiles returns a store with jobs of customer-7, of which all but one were replaced.
func withProfiles(t *testing.T, n int) *memory.Store {
	db := memory.New()
	for range n {
		recordProfile(t, db, occurrence.RecordOptions{UniqueKey: "customer-7", Replace: true, Delay: time.Hour})
	}
	return db
}

func countUnerased(t *testing.T, db store.Backend) int {
	t.Helper()
	plan, err := ops.PlanErasure(t.Context(), db, ops.ErasureQuery{ID: "customer-7", Scan: true})
	require.NoError(t, err)
	return len(plan.Records)
}

func (p page) confirmErasure(typed ...string) page {
	p.t.Helper()
	return p.submit(append([]string{"reason", "request 17", "for_good", "yes"}, typed...)...)
}

func TestErasurePreviewsErasesAndSaysThatItIsComplete(t *testing.T) {
	db := withProfiles(t, 3)
	preview := clientOf(t, db, eraser).get(eraseLink)
	for _, text := range []string{"3 records will be erased", "1 record is unfinished", "The job ends for good", "Without a scan", "The audit log keeps"} {
		assert.Contains(t, preview.text(), text)
	}
	assert.Equal(t, http.StatusBadRequest, preview.submit("reason", "request 17").status, "without the tick")
	assert.Equal(t, http.StatusBadRequest, preview.submit("for_good", "yes").status, "without a reason")
	require.Equal(t, 3, countUnerased(t, db))

	result := preview.confirmErasure()
	assert.Contains(t, result.text(), "Complete 3 records were erased")
	assert.Zero(t, countUnerased(t, db))
	assert.Contains(t, preview.confirmErasure().text(), "Complete 3 records were erased", "the form is sent twice")
	log, err := db.ListActs(t.Context(), audit.ListActs{})
	require.NoError(t, err)
	require.Len(t, log.Acts, 3)
	assert.Equal(t, "eve", log.Acts[0].Operator)
	assert.Contains(t, result.get(eraseLink).text(), "There is nothing to erase")
}

func TestErasureWaitsForTheDecisionsAboutListedRecords(t *testing.T) {
	db := withProfiles(t, 1)
	for _, id := range []string{"own", "other"} {
		require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail", Key: "order-1", ID: id, Payload: []byte("for customer-7")}))
	}
	subjectOf := func(id string) string {
		return string(countersign.NewSubject(countersign.EffectSubject, relay.OwnerOfKey("order-1"), id))
	}
	result := clientOf(t, db, eraser).get(eraseLink).confirmErasure()
	assert.Contains(t, result.text(), "Not complete: 2 records need your decision 1 record was erased.")
	assert.Contains(t, result.text(), "its payload has the id")
	assert.Equal(t, http.StatusBadRequest, result.submit("listed", "keep", "reason", "r").status, "without a record")
	assert.Equal(t, http.StatusBadRequest, result.submit("listed", "erase", "reason", "r", "subject", subjectOf("own")).status, "without the tick")
	assert.Contains(t, result.confirmErasure("listed", "erase", "subject", subjectOf("own")).text(), "not published yet")

	claims, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claims[0].Lease, Results: []relay.Result{{EffectID: "own", Outcome: durable.Applied}}})
	require.NoError(t, err)
	result.confirmErasure("listed", "erase", "subject", subjectOf("own"))
	for range 2 { // a double click
		assert.Equal(t, http.StatusOK, result.submit("listed", "keep", "reason", "r", "subject", subjectOf("other")).status)
	}
	done := result.get(eraseLink + "&scan=yes").text()
	assert.Contains(t, done, "There is nothing to erase")
	assert.Contains(t, done, "eve has said that it is somebody else's")
}

func TestErasingNeedsItsOwnRight(t *testing.T) {
	db := withProfiles(t, 1)
	action, fields := clientOf(t, db, eraser).get(eraseLink).form("reason", "r", "for_good", "yes")
	other := clientOf(t, db, console.Operator{Name: "ann", MayAct: true, MaySeePayloads: true, MayChangeLimits: true})
	assert.Equal(t, http.StatusForbidden, other.get(eraseLink).status)
	assert.Equal(t, http.StatusForbidden, other.send(http.MethodPost, action, fields, http.Header{"Sec-Fetch-Site": {"same-origin"}}).status)
	assert.Equal(t, 1, countUnerased(t, db))
}

func TestLargeErasureGoesInSteps(t *testing.T) {
	db := withProfiles(t, 5)
	p := clientOf(t, db, eraser).get(eraseLink).confirmErasure("step", "2")
	assert.Contains(t, p.text(), "Not complete yet: 2 of 5 records erased")
	recordProfile(t, db, occurrence.RecordOptions{ID: "customer-7"})
	p = p.submit("step", "2").submit("step", "2")
	assert.Contains(t, p.text(), "Not complete: 1 record remains 5 records were erased")
	assert.Contains(t, p.text(), "It has appeared or changed since the preview")
	assert.NotContains(t, p.html, `id="go"`, "the script would press it")
	assert.Contains(t, p.click("Preview again").confirmErasure().text(), "Complete")
}

func TestErasureShowsWhatHelpsAndHidesErrors(t *testing.T) {
	db := withProfiles(t, 1)
	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail", Key: "customer-7", ID: "1"}))
	claims, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claims[0].Lease, Failed: "1", Error: "550 erase-me@example.com", Park: true})
	require.NoError(t, err)

	preview := clientOf(t, db, eraser).get(eraseLink)
	assert.Contains(t, preview.text(), "1 record will be erased, and 2 can't be erased now")
	result := preview.confirmErasure()
	assert.Contains(t, result.text(), "Not complete: 2 records remain")
	for _, p := range []page{preview, result} {
		assert.Contains(t, p.text(), "Retry it or skip it first")
		assert.NotContains(t, p.html, "erase-me")
		assert.NotContains(t, p.html, "page=action")
	}
	full := clientOf(t, db, console.Operator{Name: "ann", MayErase: true, MayAct: true, MaySeePayloads: true}).get(eraseLink)
	assert.Contains(t, full.text(), "550 erase-me")
	full.click("Skip").submit("reason", "erasure")
	assert.Contains(t, full.get(eraseLink).confirmErasure().text(), "Complete")
}

func TestErasureScansOnlyOnRequestAndCanBeNarrowed(t *testing.T) {
	db := withProfiles(t, 1)
	recordProfile(t, db, occurrence.RecordOptions{ID: "welcome-customer-7"})
	recordProfile(t, db, occurrence.RecordOptions{ID: "customer-7", Scope: countersign.Namespace{EventStore: "shop", Name: "eu"}.Scope()})
	quick := clientOf(t, db, eraser).get(eraseLink)
	assert.Contains(t, quick.text(), "2 records will be erased")
	scan := quick.click("Scan all names")
	assert.Contains(t, scan.text(), "3 records will be erased")
	assert.Contains(t, scan.click("Only whole ids").text(), "2 records will be erased")
	result := scan.click("Only tenant eu").confirmErasure()
	assert.Contains(t, result.text(), "Complete 1 record was erased")
	assert.Contains(t, result.text(), "It belongs to another tenant")
	assert.Equal(t, 2, countUnerased(t, db))
}

func TestConfirmationScansFirstAndShowsWhatThePreviewHasMissed(t *testing.T) {
	db := withProfiles(t, 1)
	recordProfile(t, db, occurrence.RecordOptions{ID: "welcome-customer-7"})
	larger := clientOf(t, db, eraser).get(eraseLink + "+").confirmErasure()
	assert.Equal(t, http.StatusConflict, larger.status, "else the script would confirm it")
	assert.Contains(t, larger.text(), "2 records will be erased")
	require.Equal(t, 2, countUnerased(t, db))
	assert.Contains(t, larger.confirmErasure().text(), "Complete 2 records were erased")
}

func TestErasureTakesOddIDs(t *testing.T) {
	for _, id := range []string{"a/b/../c", "with space", "<script>alert(1)</script>", `"q"&x=1#f?`, "100%25 + 1", "注文-4711", "job/abcd"} {
		db := memory.New()
		recordProfile(t, db, occurrence.RecordOptions{ID: id})
		preview := clientOf(t, db, eraser).get("?page=erase&scan=yes&id=" + url.QueryEscape(id))
		assert.NotContains(t, preview.main(), "<script")
		assert.Contains(t, preview.confirmErasure().text(), "Complete 1 record was erased", id)
	}
	assert.Contains(t, clientOf(t, memory.New(), eraser).get("?page=erase").text(), "Erase an id")
}

// A timingOutStore answers no search.
type timingOutStore struct{ store.Wrapper }

func (timingOutStore) FindEvidence(context.Context, []string) ([]ack.Record, error) {
	return nil, fmt.Errorf("read: %w", context.DeadlineExceeded)
}

func TestScanThatTakesTooLongLeadsToTheCommand(t *testing.T) {
	p := clientOf(t, timingOutStore{store.Wrap(memory.New())}, eraser).get(eraseLink + "&scan=yes")
	assert.Equal(t, http.StatusServiceUnavailable, p.status)
	assert.Contains(t, p.text(), "countersign erase -dry-run -id 'customer-7'")
	assert.Contains(t, p.get("?page=erase&id="+url.QueryEscape("Acme\u00a0Ltd")).text(), `erase -dry-run -id $'Acme\xc2\xa0Ltd'`)
}

func TestBasicAuthGrantsTheFurtherRightsOnlyOnRequest(t *testing.T) {
	request := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil)
	request.SetBasicAuth("ada", "secret")
	rightsOf := func(o console.Options) [2]bool {
		operator, _ := o.Authenticate(request)
		return [2]bool{operator.MayErase, operator.MayChangeLimits}
	}
	basic := console.BasicAuth("secret")
	assert.Equal(t, [2]bool{true, false}, rightsOf(basic.AllowErase()))
	assert.Equal(t, [2]bool{false, true}, rightsOf(basic.AllowLimits()))
	assert.Equal(t, [2]bool{true, true}, rightsOf(basic.AllowErase().AllowLimits()))
	assert.Zero(t, rightsOf(basic))
	assert.Zero(t, rightsOf(console.BasicAuth("another").AllowErase()))
	reader := console.Options{Authenticate: func(*http.Request) (console.Operator, error) { return console.Operator{Name: "bob"}, nil }}
	assert.Zero(t, rightsOf(reader.AllowErase()))
	_, err := console.New(memory.New(), console.BasicAuth("").AllowErase())
	require.ErrorIs(t, err, countersign.ErrMalformed)
}

// submitAndLeave sends the page's form from a browser that does not wait for the answer.
func (p page) submitAndLeave(typed ...string) {
	action, fields := p.form(typed...)
	ctx, leave := context.WithCancel(p.t.Context())
	leave()
	req := httptest.NewRequestWithContext(ctx, http.MethodPost, p.url.Path+action, strings.NewReader(fields.Encode()))
	req.Header = http.Header{"Content-Type": {"application/x-www-form-urlencoded"}, "Sec-Fetch-Site": {"same-origin"}, "User": {p.user}}
	p.handler.ServeHTTP(httptest.NewRecorder(), req)
}

func TestConfirmedFormGoesOnWithoutItsBrowserAndShowsWhatItHasDone(t *testing.T) {
	confirmed := []string{"reason", "request 17", "for_good", "yes", "step", "2"}
	for link, result := range map[string]string{
		eraseLink:                             "Complete 5 records were erased",
		eraseLink + "&scan=yes":               "Complete 5 records were erased",
		"?page=erase-subject&name=customer-7": "Complete No record with this data subject has data any more. Earlier requests since the preview have erased this: eve: request 17 (erased 0 answers, 5 jobs",
	} {
		db := memory.New()
		for range 5 {
			recordProfile(t, db, occurrence.RecordOptions{OrderKey: "customer-7", DataSubject: "customer-7"})
		}
		preview := clientOf(t, db, eraser).get(link)
		preview.submitAndLeave(confirmed...)
		assert.Zero(t, countUnerased(t, db), link)
		preview.handler = clientOf(t, db, eraser).handler // of another process
		repeated := preview.submit(confirmed...)
		assert.Equal(t, http.StatusOK, repeated.status, link)
		assert.Contains(t, repeated.text(), result)
	}

	db := memory.New()
	recordExports(t, db, 0, 45)
	preview := newClient(t, db, "ann").get(waitingExports).click("Cancel all")
	preview.submitAndLeave(confirmed...)
	assert.Len(t, actsOf(t, db), 45)
	assert.Contains(t, finish(preview.submit(confirmed...)).text(), "Finished Cancelled 45 Changed since the preview 0 Refused 0")
}

func TestFormsThatArriveTogetherAllShowTheResult(t *testing.T) {
	db := memory.New()
	for range 50 {
		recordProfile(t, db, occurrence.RecordOptions{DataSubject: "customer-7"})
	}
	preview := clientOf(t, db, eraser).get("?page=erase-subject&name=customer-7")
	var clicks sync.WaitGroup
	for range 3 {
		clicks.Go(func() { assert.Contains(t, preview.confirmErasure().text(), "Complete No record") })
	}
	clicks.Wait()
	assert.Len(t, actsOf(t, db), 1)
}

func TestRepeatedFormErasesNothingThatCameAfterItsPreview(t *testing.T) {
	db := memory.New()
	recordProfile(t, db, occurrence.RecordOptions{DataSubject: "customer-7"})
	preview := clientOf(t, db, eraser).get("?page=erase-subject&name=customer-7")
	preview.confirmErasure()
	recordProfile(t, db, occurrence.RecordOptions{ID: "customer-7", DataSubject: "customer-7"})
	repeated := preview.confirmErasure()
	assert.Contains(t, repeated.text(), "eve: request 17 (erased 0 answers, 1 job")
	assert.NotContains(t, repeated.text(), "Nothing was erased")
	assert.Equal(t, 1, countUnerased(t, db))
}

func TestErasureShowsWhatLiesUnderAnOwnerAndKeepsToIt(t *testing.T) {
	db := memory.New()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	commit := durable.Commit{Owner: "customer-7", Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(payload)}
	_, err := db.CommitOwner(t.Context(), commit)
	require.NoError(t, err)
	eve := clientOf(t, db, eraser)
	quick, scanned := eve.get(eraseLink), eve.get(eraseLink+"&scan=yes")
	assert.Contains(t, quick.text(), "It has 1 event and 0 outbox messages.")

	commit.Inbox.ID, commit.ExpectedPosition = "2", 1
	commit.Effects = []durable.Intent{{ID: "payout-1", Payload: payload, NotBefore: time.Now().Add(time.Hour)}}
	_, err = db.CommitOwner(t.Context(), commit)
	require.NoError(t, err)
	assert.Contains(t, scanned.confirmErasure().text(), "Not complete: 1 record remains 0 records were erased")
	again := quick.confirmErasure()
	assert.Contains(t, again.text(), "Nothing was erased yet")
	assert.Contains(t, again.text(), `"payout-1" (not sent yet)`)
	assert.Contains(t, again.confirmErasure().text(), "Complete 1 record was erased")
}
