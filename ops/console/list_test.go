package console_test

import (
	"context"
	"errors"
	"fmt"
	"html"
	"log/slog"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const jobList = "?page=list&kind=job"

// A jobShop has jobs that fail as a test says. Its clock stands still, far from the real time.
type jobShop struct {
	*countersigntest.Database[*memory.Store]
	t      *testing.T
	db     *memory.Store
	worker *occurrence.Worker
	ann    client

	invoice, trial *occurrence.Job[string]
	freePeriod     *flow.Flow[int, int]
}

func newJobShop(t *testing.T) *jobShop {
	s := &jobShop{Database: countersigntest.Memory(t), t: t}
	s.Set(time.Date(2020, 3, 1, 9, 0, 0, 0, time.UTC))
	s.db = s.Open()
	s.ann = newClient(t, s.db, "ann")
	s.worker = occurrence.NewWorker(s.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	s.invoice = occurrence.Define[string]("invoice", occurrence.JobOptions{Attempts: 1})
	s.invoice.Handle(s.worker, func(_ context.Context, text string, _ occurrence.Claimed) error { return errors.New(text) })
	s.trial = occurrence.Define[string]("trial", occurrence.JobOptions{Backoff: func(int) time.Duration { return time.Hour }})
	s.trial.Handle(s.worker, func(_ context.Context, text string, _ occurrence.Claimed) error { return errors.New(text) })
	s.freePeriod = flow.Define[int, int]("free-period", flow.Options{})
	s.freePeriod.Handle(s.worker, func(f *flow.Run, _ int) (int, error) { return 0, flow.Sleep(f, "wait", 14*24*time.Hour) })
	return s
}

// run lets jobs have their first attempt, which fails with a text.
func (s *jobShop) run(job *occurrence.Job[string], text string, ids ...string) {
	s.t.Helper()
	for _, id := range ids {
		_, err := job.Record(s.t.Context(), s.db, strings.ReplaceAll(text, "ID", id), &occurrence.RecordOptions{ID: id})
		require.NoError(s.t, err)
	}
	_, err := s.worker.RunDue(s.t.Context())
	require.NoError(s.t, err)
}

// sleep starts flows, which fall asleep.
func (s *jobShop) sleep(ids ...string) {
	s.t.Helper()
	for _, id := range ids {
		_, err := s.freePeriod.Start(s.t.Context(), s.db, 1, &occurrence.RecordOptions{ID: id})
		require.NoError(s.t, err)
	}
	countersigntest.Work(s.t, s.worker)
}

func idsFrom(prefix string, n int) []string {
	ids := make([]string, n)
	for i := range ids {
		ids[i] = fmt.Sprint(prefix, i)
	}
	return ids
}

// part returns the text of the first element that begins so, which must not have one of its kind inside.
func (p page) part(element, attributes string) string {
	_, rest, _ := strings.Cut(p.html, "<"+element+" "+attributes)
	rest, _, _ = strings.Cut(rest, "</"+element+">")
	return textOf("<" + rest)
}

func (p page) numRows() int { return strings.Count(p.html, "<tr data-row>") }

func TestTabsCountStatesAndLeaveOutRareReasons(t *testing.T) {
	s := newJobShop(t)
	s.run(s.invoice, "550", "a", "b")
	s.run(s.trial, "no mail server", "c", "d", "e")
	s.sleep("f")

	list := s.ann.get(jobList)
	assert.Equal(t, "Needs attention 2 Waiting 4 Running 0 Completed Quarantined 2 Cancelled Failed", list.part("nav", `class="tabs"`))
	assert.Equal(t, "Why they wait Due 0 Scheduled 0 Retrying 3 Sleeping 1", list.part("nav", `class="tabs reasons"`))
	assert.Equal(t, 3, list.click("Retrying 3").numRows())
	assert.Contains(t, list.get(jobList+"&state=in_doubt").text(), "In doubt 0", "the current tab stays")
	assert.Contains(t, list.get(jobList+"&name=trial").text(), "Needs attention 0 Waiting 3")
	assert.Contains(t, list.get(jobList+"&error=550").text(), "Needs attention 2 Waiting 0 Running 0")
	assert.Equal(t, "Why they wait Due 0 Scheduled 0 Retrying 3", list.get(jobList+"&error=mail&since=1h").part("nav", `class="tabs reasons"`))
	assert.Equal(t, "All 2 Jobs 2", list.get("?page=list&error=550").part("nav", `class="tabs"`))

	waiting := list.click("Waiting 4")
	assert.Equal(t, 4, waiting.numRows())
	assert.Contains(t, waiting.text(), "no mail server Retrying")
	assert.Regexp(t, `flow:free-period f job .*Sleeping`, waiting.text())
	assert.Contains(t, s.ann.search("f").text(), "Sleeping")
}

func TestNeedsAttentionHasATabForEachKindWithTrouble(t *testing.T) {
	list := newClient(t, incident.New(t, "").DB, "ann").get("?page=list")
	assert.Equal(t, "All 6 Jobs 3 Outbox 1 Calls 1 Partitions 1", list.part("nav", `class="tabs"`), "a job in doubt counts as its call")
	assert.Equal(t, 6, list.numRows())
	assert.Contains(t, list.click("Outbox 1").text(), "outbox message")
}

func TestErrorFilterIgnoresSpacesAroundIt(t *testing.T) {
	s := newJobShop(t)
	s.run(s.invoice, "customer is blocked", "a")
	s.run(s.invoice, "timeout", "b")
	assert.Equal(t, 1, s.ann.get(jobList+"&error="+url.QueryEscape(" is blocked ")).numRows())
}

func TestGroupOfErrorsIsRetriedWithoutTheOthers(t *testing.T) {
	s := newJobShop(t)
	s.run(s.invoice, "customer is blocked", "a")
	s.run(s.invoice, "ID has no field VATNumber", idsFrom("order-", 60)...)

	list := s.ann.get(jobList)
	requireInOrder(t, list.part("section", `class="card" id="groups"`), "60", "has no field VATNumber", "Retry these 60", "customer is blocked", "Retry this one")
	assert.NotContains(t, list.text(), "Grouping has stopped")
	assert.Equal(t, 10, list.click("60").click("Next page").numRows())

	preview := list.click("Retry these 60")
	assert.Contains(t, preview.text(), "By state 60 Quarantined By error 60 «* has no field VATNumber»")
	assert.Contains(t, finish(preview.submit("reason", "deployed")).text(), "Finished Retried 60")
	assert.Equal(t, 1, s.ann.get(jobList).numRows())
}

func TestListSaysWhenGroupingHasStopped(t *testing.T) {
	tier.Thorough(t)
	s := newJobShop(t)
	s.run(s.invoice, "550", idsFrom("order-", 5_010)...)
	list := s.ann.get(jobList)
	assert.Contains(t, list.text(), "Grouping has stopped after 5,000 records")
	assert.Contains(t, list.click("Retry these 5,000+").text(), "Retry: 5,010 records")
	assert.Contains(t, s.ann.get(jobList+"&error=550").text(), "Quarantined 1,000+")
	assert.Contains(t, s.ann.get(jobList+"&error=421").text(), "Quarantined Cancelled", "the others can have that error")
}

func TestErrorsCannotBeGuessedWithoutTheRightToPayloads(t *testing.T) {
	s := newJobShop(t)
	s.run(s.invoice, "card is blocked", "a", "b")
	blind := s.ann.as("blind")
	for _, p := range []page{blind.get(jobList), blind.get(jobList).click("Retry all")} {
		assert.NotContains(t, p.text(), "By error")
		assert.NotContains(t, p.html, `name="error"`)
	}
	for _, link := range []string{jobList, "?page=list", "?page=bulk&kind=job&action=retry"} {
		right := blind.get(link + "&error=blocked")
		assert.Equal(t, http.StatusForbidden, right.status)
		assert.Equal(t, blind.get(link+"&error=stolen").html, right.html)
	}
	ticked := url.Values{"action": {"retry"}, "pick": blind.get(jobList).picks()}
	assert.Equal(t, http.StatusForbidden, blind.send(http.MethodPost, "?page=bulk&kind=job&error=blocked", ticked, sameOrigin).status)
}

func TestTimeFiltersTakeAgesAndDates(t *testing.T) {
	s := newJobShop(t)
	s.run(s.invoice, "550", "early")
	s.Advance(2 * time.Hour)
	s.run(s.invoice, "550", "late-1", "late-2")
	s.Advance(time.Minute)
	for query, rows := range map[string]int{
		"since=1h": 2, "since=1+h+5+min+ago": 2, "since=1d": 3, "until=1h": 1, "since=3h&until=1h": 1, "since=&until=": 3,
		"since=2020-03-01": 3, "since=2020-03-01+10:00": 2, "until=2020-03-01T11:30%2B01:00": 1,
	} {
		assert.Equal(t, rows, s.ann.get(jobList+"&"+query).numRows(), query)
	}

	list := s.ann.get(jobList + "&since=1h")
	s.Advance(3 * time.Hour)
	assert.Contains(t, list.click("Retry all").text(), "since 2020-03-01 10:01:00 UTC 2 records", "the bound is that of the list")
}

func TestBadFilterIsExplainedInItsForm(t *testing.T) {
	ann := newClient(t, memory.New(), "ann")
	for query, objection := range map[string]string{
		"since=yesterday":                    "“since” is neither an age",
		"until=-1h":                          "“until” is neither an age",
		"since=2026-02-30":                   "“since” is neither an age",
		"since=1h&until=2h":                  "“until” is not later than since",
		"name=" + strings.Repeat("x", 5_000): "“name” has more than",
	} {
		p := ann.get(jobList + "&error=full&" + query)
		assert.Equal(t, http.StatusBadRequest, p.status, query)
		assert.Contains(t, p.text(), objection)
		typed, err := url.ParseQuery("error=full&" + query)
		require.NoError(t, err)
		for name := range typed {
			assert.Contains(t, p.html, fmt.Sprintf("name=%q value=%q", name, typed.Get(name)))
		}
		assert.Equal(t, http.StatusBadRequest, ann.get("?page=bulk&kind=job&action=cancel&"+query).status, "it never means all")
	}
}

func TestFilterComesBackAsItWasTyped(t *testing.T) {
	const typed = "<b>&amp;\"\u202e"
	p := newClient(t, memory.New(), "ann").get(jobList + "&error=" + url.QueryEscape(typed))
	assert.NotContains(t, p.html, "\u202e")
	assert.Equal(t, typed, html.UnescapeString(regexp.MustCompile(`name="error" value="([^"]*)"`).FindStringSubmatch(p.html)[1]))
}

func TestLongErrorKeepsBothEndsInATable(t *testing.T) {
	s := newJobShop(t)
	s.run(s.invoice, "send "+strings.Repeat("注文", 200)+": certificate has expired", "a")
	assert.Regexp(t, `send [注文]+…[注文]+: certificate has expired`, s.ann.get(jobList).text())
}

// countlessStore is an adapter that can list jobs, but not count them.
type countlessStore struct{ store.Wrapper }

func (countlessStore) ReadQueue(context.Context, countersign.Scope) ([]occurrence.TriggerStatus, error) {
	return nil, context.DeadlineExceeded
}

func TestListOutlivesItsCounts(t *testing.T) {
	s := newJobShop(t)
	s.run(s.invoice, "550", "a")
	list := newClient(t, countlessStore{store.Wrap(adapter.Of(s.db))}, "ann").get(jobList)
	assert.Equal(t, http.StatusOK, list.status)
	assert.Equal(t, 1, list.numRows())
	assert.Contains(t, list.text(), "Needs attention Waiting Running")
}

func TestRunAllLeavesSleepsToTheirOwnTab(t *testing.T) {
	s := newJobShop(t)
	s.sleep(idsFrom("earlier-", 5)...)
	s.run(s.trial, "no mail server", idsFrom("today-", 12)...)

	preview := s.ann.get(jobList + "&state=waiting").click("Run all now")
	requireInOrder(t, preview.text(), "12 records", "12 Retrying", "12 «no mail server»", "Left out", "5 sleeping")
	assert.Contains(t, finish(preview.submit("reason", "it is back")).text(), "Made due 12")

	sleeping := preview.click("Sleeping")
	assert.Equal(t, 5, sleeping.numRows())
	requireInOrder(t, sleeping.click("Run all now").text(), "5 Sleeping", "Their sleeps end early")
	requireInOrder(t, sleeping.tick("run", sleeping.picks()[0]).text(), "1 Sleeping", "Their sleeps end early")
}

func TestOutboxMessagesAreSentNow(t *testing.T) {
	s := newJobShop(t)
	require.NoError(t, relay.Send(t.Context(), s.db, relay.Message{Kind: "stock", Key: "a"}, relay.Message{Kind: "stock", Key: "b"}))
	for range 2 {
		claimed, err := s.db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		require.Len(t, claimed, 1)
		c := claimed[0]
		_, err = s.db.SettleEffects(t.Context(), relay.SettleEffects{Lease: c.Lease, Failed: c.Publications[0].Effect.ID, Error: "connection refused"})
		require.NoError(t, err)
	}
	list := s.ann.get("?page=list&kind=effect").click("Retrying 2")
	requireInOrder(t, list.text(), "Send all now", "Send these 2 now", "outbox message", "connection refused", "Retrying", "Send now", "Send selected now")
	assert.Contains(t, finish(list.click("Send these 2 now").submit("reason", "it is back")).text(), "Made due 2")
}

func TestRetryingOutboxMessageIsSkippedOnlyByItself(t *testing.T) {
	s := newJobShop(t)
	require.NoError(t, relay.Send(t.Context(), s.db, relay.Message{Kind: "stock", Key: "a"}))
	claimed, err := s.db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	failure := relay.SettleEffects{Lease: claimed[0].Lease, Failed: claimed[0].Publications[0].Effect.ID, Error: "no such host"}
	_, err = s.db.SettleEffects(t.Context(), failure)
	require.NoError(t, err)

	list := s.ann.get("?page=list&kind=effect&state=retrying")
	assert.NotContains(t, list.text(), "Skip all")
	assert.Contains(t, s.ann.get("?page=bulk&kind=effect&state=retrying&action=skip").text(), "There is nothing to do")
	assert.Contains(t, list.click("Skip").submit("reason", "it is gone").text(), "Skipped by ann: it is gone")
}
