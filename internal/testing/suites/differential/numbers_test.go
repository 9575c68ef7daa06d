package differential

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"html"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/command"
	web "github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The pages, the command, the lists, health and the views all show what the books say. The tests of observe/otel do that for the metrics.
func TestNumbersAgreeAfterRandomIncidents(t *testing.T) {
	t.Parallel()
	for i, backend := range allBackends {
		rounds := 1
		if backend == "memory" {
			rounds = 3
		}
		if tier.IsThorough() {
			rounds *= 2
		} else if backend == "mongo" { // it takes longer than the others together
			continue
		}
		for round := range rounds {
			seed := uint64(100*i + round)
			t.Run(fmt.Sprint(backend, "/seed=", seed), func(t *testing.T) {
				clock := &movedClock{time.Now().Add(-incident.RandomDuration)} // the views read the real clock
				c := openConsole(t, backend, clock)
				books := incident.CauseRandom(t, seed, c.db, clock.Now(), clock.advance)
				compareBooksWithOverview(t, c.db, books)
				compareBooksWithLists(t, c.db, books)
				compareBooksWithStatus(t, c.db, books)
				compareBooksWithCommands(t, c.db, books)
				compareBooksWithHealth(t, c.db, books)
				if c.query != nil {
					compareBooksWithView(t, c, books)
				}
			})
		}
	}
}

func TestEveryNumberSaysThatCountingHasStopped(t *testing.T) {
	t.Parallel()
	db := openConsole(t, "memory", nil).db
	for i := range ack.MaxPageLimit + 1 {
		_, err := port.Of(db).Letters().CountFailure(t.Context(), deadletter.Message{Handler: "orders", ID: fmt.Sprint(i)}, "a bug")
		require.NoError(t, err)
	}
	get, run := pagesOf(t, db), commandsOf(t, db)
	health := checkHealth(t, db, observe.Limits{}).Body.String()
	for text, want := range map[string]string{
		wordsOf(get("page=overview")):           `1,000\+ messages are failing .* Backlog 1,000\+ Running 0 Failing 1,000\+ Stuck 0 .* 1000\+ messages are failing 1,000\+ 0 0`,
		wordsOf(get("page=list&kind=delivery")): `Waiting 1,000\+ Running 0 Failing 1,000\+`,
		run("status"):                           `(?s)deliveries +1000\+ .*in all: backlog 1000\+, running 0, failing 1000\+, stuck 0`,
		run("counts"):                           `failing +1000\+`,
		health:                                  `"total":{"backlog":1000,"running":0,"failing":1000,"stuck":0,"at_least":true}`,
	} {
		assert.Regexp(t, want, text)
	}
}

// pagesOf returns a function that gets a page of the console.
func pagesOf(t *testing.T, db store.Backend) func(query string) string {
	t.Helper()
	operator := web.Operator{Name: "ann", MayAct: true, MaySeePayloads: true}
	handler, err := web.New(db, web.Options{Timeout: time.Minute, Authenticate: func(*http.Request) (web.Operator, error) { return operator, nil }})
	require.NoError(t, err)
	return func(query string) string {
		response := httptest.NewRecorder()
		handler.ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/?"+query, nil))
		require.Equal(t, http.StatusOK, response.Code, query)
		return response.Body.String()
	}
}

var (
	markup        = regexp.MustCompile(`<[^>]*>`)
	placeRow      = regexp.MustCompile(`(?s)<tr data-key.*?</tr>`)
	placeCard     = regexp.MustCompile(`(?s)<section class="card concern.*?</section>`)
	placeLink     = regexp.MustCompile(`<a class="name" href="\?([^"]*)"`)
	placeCell     = regexp.MustCompile(`(?s)<td data-label="(?:Backlog|Lag|Running|Stuck)".*?</td>`)
	failingPhrase = regexp.MustCompile(` (\d+) (?:[a-z]+ (?:is|are) (?:failing|tried again)|retrying)`)
	countedTab    = regexp.MustCompile(`<a href="\?([^"]*)"[^>]*>[^<]* <span class="count \w+">(\d+)</span>`)
)

func wordsOf(page string) string {
	return strings.Join(strings.Fields(html.UnescapeString(markup.ReplaceAllString(page, " "))), " ")
}

func numberIn(t *testing.T, text string) int {
	t.Helper()
	n, err := strconv.Atoi(text)
	require.NoError(t, err)
	return n
}

func queryOf(t *testing.T, link string) url.Values {
	t.Helper()
	query, err := url.ParseQuery(html.UnescapeString(link))
	require.NoError(t, err)
	return query
}

func assertTotals(t *testing.T, page string, want incident.Numbers) {
	t.Helper()
	assert.Contains(t, wordsOf(page), fmt.Sprintf("Backlog %d Running %d Failing %d Stuck %d", want.Backlog, want.Running, want.Failing, want.Stuck))
	assert.Contains(t, page, fmt.Sprintf(`data-values="%d %d %d %d"`, want.Backlog, want.Running, want.Stuck, want.Failing), "the chart")
}

func compareBooksWithOverview(t *testing.T, db store.Backend, books incident.Books) {
	t.Helper()
	get := pagesOf(t, db)
	assertTotals(t, get("page=overview"), books.Total())
	want := books.ByName()
	accountOf := func(part string) incident.Account {
		query := queryOf(t, placeLink.FindStringSubmatch(part)[1])
		return incident.Account{Kind: query.Get("kind"), Name: query.Get("name")}
	}
	shown := incident.Books{Numbers: map[incident.Account]incident.Numbers{}}
	for _, kind := range []string{ops.TriggerPlace, ops.RelayPlace, ops.GatePlace, ops.ObserverPlace, ops.SchedulePlace} {
		page := get("page=overview&kind=" + kind) // it has room for all cards
		for _, row := range placeRow.FindAllString(page, -1) {
			var n incident.Numbers
			for i, cell := range placeCell.FindAllString(row, -1) {
				*[]*int{&n.Backlog, &n.Running, &n.Stuck}[i] = numberIn(t, wordsOf(cell))
			}
			if phrase := failingPhrase.FindStringSubmatch(wordsOf(row)); phrase != nil {
				n.Failing = numberIn(t, phrase[1])
			}
			shown.Add(accountOf(row), n)
		}
		for _, part := range append(placeCard.FindAllString(page, -1), placeRow.FindAllString(page, -1)...) {
			for _, phrase := range failingPhrase.FindAllStringSubmatch(wordsOf(part), -1) {
				assert.Equal(t, want[accountOf(part)].Failing, numberIn(t, phrase[1]), wordsOf(part))
			}
		}
	}
	assert.Equal(t, want, shown.Numbers, "the rows of the overview")
}

func compareBooksWithLists(t *testing.T, db store.Backend, books incident.Books) {
	t.Helper()
	get := pagesOf(t, db)
	lists, tabs := map[string]int{}, map[string]int{}
	for _, kind := range []string{"job", "effect", "delivery", "partition", "schedule"} {
		for _, state := range incident.States(t, db, kind) {
			page, err := ops.List(t.Context(), db, ops.Filter{Kind: kind, State: occurrence.State(state), Limit: 1000})
			require.NoError(t, err)
			lists[kind+"/"+state] = len(page.Items)
		}
		for _, tab := range countedTab.FindAllStringSubmatch(get("page=list&kind="+kind), -1) {
			tabs[kind+"/"+queryOf(t, tab[1]).Get("state")] = numberIn(t, tab[2])
		}
	}
	assert.Equal(t, books.Lists, without(lists), "the lists")
	assert.Equal(t, without(books.Lists, "job/claimed", "effect/"), without(tabs), "the tabs")
	assert.Contains(t, wordsOf(get("page=list")), fmt.Sprint("All ", countNeedy(books), " "))

	for tenant, want := range waitingJobsOf(t, db) {
		assert.Contains(t, wordsOf(get("page=list&kind=job&tenant="+tenant)), fmt.Sprint(" Waiting ", want, " "), "the tab and status")
	}
}

// without returns the counts that are not 0, and don't have one of some keys.
func without(counts map[string]int, keys ...string) map[string]int {
	counts = maps.Clone(counts)
	maps.DeleteFunc(counts, func(_ string, n int) bool { return n == 0 })
	for _, key := range keys {
		delete(counts, key)
	}
	return counts
}

// countNeedy returns the length of the list of all kinds.
func countNeedy(books incident.Books) int {
	jobs := books.Lists["job/"] - books.Lists["job/in_doubt"] // it has only their calls
	return jobs + books.Lists["effect/"] + books.Lists["delivery/"] + books.Lists["partition/"] + books.Lists["schedule/failing"]
}

// waitingJobsOf returns the waiting jobs of each tenant, as status has them.
func waitingJobsOf(t *testing.T, db store.Backend) map[string]int {
	t.Helper()
	all, err := ops.Status(t.Context(), db)
	require.NoError(t, err)
	byTenant := map[string]int{}
	for _, b := range all {
		if b.Kind == countersign.JobSubject {
			byTenant[strings.Split(b.Name, "/")[2]] += b.Waiting
		}
	}
	return byTenant
}

func compareBooksWithStatus(t *testing.T, db store.Backend, books incident.Books) {
	t.Helper()
	all, err := ops.Status(t.Context(), db)
	require.NoError(t, err)
	got := incident.Books{Numbers: map[incident.Account]incident.Numbers{}}
	for _, b := range all {
		got.Add(incident.Account{Kind: b.Kind, Name: b.Name}, incident.Numbers{Backlog: b.Backlog, Running: b.Running, Failing: b.Failing, Stuck: b.Stuck})
		if b.Kind == countersign.DeliverySubject {
			assert.Equal(t, books.Lists["delivery/waiting"], b.Waiting)
			assert.Equal(t, books.Lists["delivery/dead_letter"], b.DeadLetters)
		}
	}
	want := incident.Books{Numbers: map[incident.Account]incident.Numbers{}}
	for a, n := range books.Numbers {
		want.Add(map[string]incident.Account{
			ops.TriggerPlace:  {Kind: "job", Name: string(countersign.NewSubject("trigger", "shop", a.Tenant, a.Name))},
			ops.RelayPlace:    {Kind: "effect", Name: a.Name},
			ops.GatePlace:     {Kind: "delivery", Name: "deliveries"},
			ops.ObserverPlace: {Kind: "partition", Name: "shop/" + a.Tenant + "/" + orders.Name + "/" + a.Name},
			ops.SchedulePlace: {Kind: "schedule", Name: a.Name},
		}[a.Kind], n)
	}
	assert.Equal(t, want.Numbers, got.Numbers, "status")
}

// A sharedStore stays open when the command has ended.
type sharedStore struct{ store.Wrapper }

func (sharedStore) Close() error { return nil }

// commandsOf returns a function that runs a command, and returns its output.
func commandsOf(t *testing.T, db store.Backend) func(args ...string) string {
	program := command.Program{Open: func(context.Context, command.Request) (command.Backend, error) {
		return sharedStore{store.Wrap(db)}, nil
	}}
	return func(args ...string) string {
		var out, complaints strings.Builder
		command.Run(t.Context(), program, append(args, "shop://store"), strings.NewReader(""), &out, &complaints)
		require.Empty(t, complaints.String())
		return out.String()
	}
}

func compareBooksWithCommands(t *testing.T, db store.Backend, books incident.Books) {
	t.Helper()
	run := commandsOf(t, db)
	status := run("status")
	total := books.Total()
	assert.Contains(t, status, fmt.Sprintf("in all: backlog %d, running %d, failing %d, stuck %d\n", total.Backlog, total.Running, total.Failing, total.Stuck))
	assert.Contains(t, status, fmt.Sprintf("\n%d need attention", countNeedy(books)))

	counts := map[string]int{}
	for line := range strings.Lines(run("counts", "-json")) {
		var count struct {
			Kind, State string
			Count       int
		}
		require.NoError(t, json.Unmarshal([]byte(line), &count))
		counts[count.Kind+"/"+count.State] = count.Count
	}
	want := without(books.Lists, "job/", "effect/", "delivery/", "partition/", "schedule/")
	owners, err := ops.List(t.Context(), db, ops.Filter{Kind: countersign.OwnerSubject, Limit: 200}) // the books have no owners
	require.NoError(t, err)
	require.Empty(t, owners.Next)
	for _, owner := range owners.Items {
		want[fmt.Sprint("owner/", owner.State)]++
	}
	assert.Equal(t, want, without(counts, "trigger/active"), "counts")
}

// checkHealth waits for the monitor's first read, which can take longer than a health check does on a busy machine.
func checkHealth(t *testing.T, s observe.Store, limits observe.Limits) *httptest.ResponseRecorder {
	t.Helper()
	monitor := observe.New(s, observe.Options{Interval: time.Hour})
	require.Eventually(t, func() bool { return errorOf(monitor.Status(t.Context())) == nil }, time.Minute, time.Millisecond)
	response := httptest.NewRecorder()
	monitor.Handler(limits).ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
	return response
}

func compareBooksWithHealth(t *testing.T, db store.Backend, books incident.Books) {
	t.Helper()
	var health struct {
		Total                              incident.Numbers
		Jobs, Effects, Messages, Observers struct{ Waiting, Failing int }
	}
	require.NoError(t, json.Unmarshal(checkHealth(t, db, observe.Limits{}).Body.Bytes(), &health))
	assert.Equal(t, books.Total(), health.Total)
	assert.Equal(t, books.Lists["job/waiting"], health.Jobs.Waiting)
	assert.Equal(t, books.Lists["delivery/waiting"], health.Messages.Waiting)
	assert.Equal(t, books.Total().Failing, health.Jobs.Failing+health.Effects.Failing+health.Messages.Failing+health.Observers.Failing)
}

func compareBooksWithView(t *testing.T, c console, books incident.Books) {
	t.Helper()
	kinds := map[string]string{"job": ops.TriggerPlace, "effect": ops.RelayPlace, "delivery": ops.GatePlace, "partition": ops.ObserverPlace}
	got := incident.Books{Numbers: map[incident.Account]incident.Numbers{}}
	refused := 0
	for _, row := range c.view(t, "unfinished_work", "name") {
		account := incident.Account{Kind: cmp.Or(kinds[row["kind"]], row["kind"]), Name: row["place"], Tenant: row["tenant"]}
		if account.Kind == ops.RelayPlace {
			assert.NotEmpty(t, account.Tenant)
			account.Tenant = ""
		}
		if row["state"] == "refused" {
			refused++
		}
		got.Add(account, numbersOfRow(t, row))
	}
	for _, account := range books.Replayable { // the view can't tell which letters can be replayed
		got.Add(account, incident.Numbers{Stuck: 1})
	}
	assert.Equal(t, books.Numbers, got.Numbers, "the view")
	assert.Equal(t, books.Lists["delivery/refused"], refused)
}

func numbersOfRow(t *testing.T, row map[string]string) incident.Numbers {
	t.Helper()
	return incident.Numbers{
		Backlog: numberIn(t, row["backlog"]), Running: numberIn(t, row["running"]), Failing: numberIn(t, row["failing"]), Stuck: numberIn(t, row["stuck"]),
	}
}

// compareTotalsInView is for a store that has no books.
func compareTotalsInView(t *testing.T, c console, places []ops.Place) {
	t.Helper()
	var want, got incident.Numbers
	for _, p := range places {
		want = want.Plus(incident.Numbers{Backlog: p.Backlog(), Running: p.Running, Failing: p.Failing, Stuck: p.Stuck - p.Replayable})
	}
	for _, row := range c.view(t, "unfinished_work", "name") {
		got = got.Plus(numbersOfRow(t, row))
	}
	assert.Equal(t, want, got)
}
