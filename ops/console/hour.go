package console

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errorgroup"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/engine/storereader"
)

// An hourCard is the data of the template "last-hour": how the jobs and flows of the page's job kinds have ended.
type hourCard struct {
	Unread string // why there are no numbers; empty if there are

	Until   time.Time
	Period  time.Duration
	Totals  []hourTotal
	Chart   hourChart
	Rows    []hourRow // without the kinds of which nothing has ended
	AllURL  string    // if there are more rows than are shown
	Streaks []streakCard

	IsPartial bool // of some number
}

type hourTotal struct {
	Label  string
	Tone   tone
	Number hourNumber
}

type hourRow struct {
	Group                        *group
	Completed, Failed, Cancelled hourNumber
}

// An hourNumber is a count with the link to its list.
type hourNumber struct {
	Jobs      int
	IsPartial bool
	URL       string
}

// IsShortened reports whether retention has left less than an hour.
func (c *hourCard) IsShortened() bool { return c.Period < time.Hour }

// hourCard makes the card for all groups of job kinds. shown is their section.
func (r *request) hourCard(h *lastHour, groups []*group, shown section, byTenant bool) *hourCard {
	switch {
	case port.IsHidden(h.err):
		return &hourCard{Unread: "This store can't count finished jobs, so it is not known how work has ended."}
	case h.err != nil:
		return &hourCard{Unread: "It is not known how work has ended, because the database failed or was too slow. The console tries again in a minute."}
	}
	card := &hourCard{Until: h.until, Period: h.until.Sub(h.since), Streaks: r.streakCards(h, groups, byTenant)}
	all := ops.Filter{Kind: countersign.JobSubject}
	if byTenant {
		all.Name = inspect.ExactName(groups[0].Name)
	}
	card.addTotals(h, groups, all)

	if r.query.Get("kind") != "" { // the page's pager is for both tables
		groups = shown.Groups
	}
	for _, g := range groups {
		if row := h.rowOf(g); !row.Completed.IsZero() || !row.Failed.IsZero() || !row.Cancelled.IsZero() {
			card.Rows = append(card.Rows, row)
		}
	}
	slices.SortStableFunc(card.Rows, func(a, b hourRow) int { return cmp.Compare(b.Failed.Jobs, a.Failed.Jobs) })
	if len(card.Rows) > maxSectionRows && shown.AllURL != "" {
		card.Rows = card.Rows[:maxSectionRows]
		card.AllURL = shown.AllURL
	}
	return card
}

// addTotals adds the sums and the chart. Failed jobs and failed flows have different lists, so each has its own number.
func (c *hourCard) addTotals(h *lastHour, groups []*group, all ops.Filter) {
	var sum inspect.OutcomeCounts
	failed := map[occurrence.State]*inspect.OutcomeSeries{}
	for _, g := range groups {
		counts := h.countsOf(g)
		addCounts(&sum, &counts)
		state := failedStateOf(g.Name)
		if failed[state] == nil {
			failed[state] = &inspect.OutcomeSeries{}
		}
		failed[state].Add(&counts[inspect.Failed])
	}
	add := func(label string, t tone, series *inspect.OutcomeSeries, state occurrence.State) {
		if series != nil {
			number := hourNumber{series.Total(), series.IsPartial, h.listLink(all, state)}
			c.Totals = append(c.Totals, hourTotal{label, t, number})
			c.IsPartial = c.IsPartial || number.IsPartial
		}
	}
	add("Completed", good, &sum[inspect.Completed], occurrence.Completed)
	add("Failed jobs", bad, failed[occurrence.Quarantined], occurrence.Quarantined)
	add("Failed flows", bad, failed[stateFailed], stateFailed)
	add("Cancelled", neutral, &sum[inspect.Cancelled], occurrence.Cancelled)
	c.Chart = newHourChart(&sum, h.since, c.Period)
}

// failedStateOf returns the state of the list with the failures of a trigger.
func failedStateOf(trigger string) occurrence.State {
	if jobstep.IsFlow(trigger) {
		return stateFailed
	}
	return occurrence.Quarantined
}

func (h *lastHour) rowOf(g *group) hourRow {
	counts := h.countsOf(g)
	number := func(outcome inspect.Outcome, state occurrence.State) hourNumber {
		return hourNumber{counts[outcome].Total(), counts[outcome].IsPartial, h.listLink(g.filter(), state)}
	}
	return hourRow{
		Group:     g,
		Completed: number(inspect.Completed, occurrence.Completed),
		Failed:    number(inspect.Failed, failedStateOf(g.Name)),
		Cancelled: number(inspect.Cancelled, occurrence.Cancelled),
	}
}

func (h *lastHour) listLink(f ops.Filter, state occurrence.State) string {
	f.State = state
	f.Since = h.since
	return filterLink("list", f)
}

// countsOf returns the sum of a group's tenants. A tenant that was not read can have any size, so it makes the sum a
// lower bound.
func (h *lastHour) countsOf(g *group) inspect.OutcomeCounts {
	var sum inspect.OutcomeCounts
	var lacksTenant bool
	for _, scope := range g.scopes {
		key := inspect.QueueTrigger{Scope: scope, Trigger: g.Name}
		switch counts := h.Counts[key]; {
		case !h.scopes[scope] || h.Skipped[key]:
			lacksTenant = true
		case counts != nil: // otherwise nothing had ended, or the tenant had no such job yet
			addCounts(&sum, counts)
		}
	}
	for i := range sum {
		sum[i].IsPartial = sum[i].IsPartial || lacksTenant
	}
	return sum
}

func addCounts(sum, counts *inspect.OutcomeCounts) {
	for i := range sum {
		sum[i].Add(&counts[i])
	}
}

// IsZero reports whether it is certain that no job has ended in this way.
func (n hourNumber) IsZero() bool { return n.Jobs == 0 && !n.IsPartial }

// HasSome reports whether a job was seen.
func (n hourNumber) HasSome() bool { return n.Jobs > 0 }

// Label returns the count as it is shown.
func (n hourNumber) Label() string { return formatOutcomes(n.Jobs, n.IsPartial) }

// formatOutcomes formats a number of jobs. "At least 0" says nothing, so it is a question mark.
func formatOutcomes(jobs int, isPartial bool) string {
	if jobs == 0 && isPartial {
		return "?"
	}
	return formatCount(jobs, isPartial)
}

// An hourChart has a stacked bar for each bucket of the last hour. The server draws it, so it needs no script. Its
// coordinates go from 0 to chartSize, and the browser stretches them.
type hourChart struct {
	Top    string        // the number of jobs at the upper edge
	Bucket time.Duration // the time of one bar
	Bars   []chartBar    // without the empty ones
}

type chartBar struct {
	Title  string
	Blocks []chartBlock
}

type chartBlock struct {
	X, Y, Height int
	Tone         tone
}

const (
	barPitch       = 10 // the template makes a bar 8 wide
	chartSize      = barPitch * inspect.OutcomeBuckets
	minBlockHeight = 10 // so that one failure shows among thousands of jobs
)

// chartSeries are in the order of a bar, from below.
var chartSeries = []struct {
	outcome inspect.Outcome
	word    string
	tone    tone
}{{inspect.Completed, "completed", good}, {inspect.Cancelled, "cancelled", neutral}, {inspect.Failed, "failed", bad}}

func newHourChart(counts *inspect.OutcomeCounts, since time.Time, period time.Duration) hourChart {
	var heights [inspect.OutcomeBuckets]int
	var highest int
	for i := range heights {
		for outcome := range counts {
			heights[i] += counts[outcome].Buckets[i]
		}
		highest = max(highest, heights[i])
	}
	top := roundUpForAxis(float64(highest))
	chart := hourChart{Top: formatNumber(int(top)), Bucket: period / inspect.OutcomeBuckets}
	for i, height := range heights {
		if height > 0 {
			chart.Bars = append(chart.Bars, newChartBar(counts, i, top, since.Add(time.Duration(i)*chart.Bucket)))
		}
	}
	return chart
}

func newChartBar(counts *inspect.OutcomeCounts, bucket int, top float64, start time.Time) chartBar {
	var bar chartBar
	var clauses []string
	y := chartSize
	for _, s := range chartSeries {
		series := &counts[s.outcome]
		jobs := series.Buckets[bucket]
		if jobs == 0 {
			continue
		}
		height := max(int(math.Round(float64(jobs)/top*chartSize)), minBlockHeight)
		y -= height
		bar.Blocks = append(bar.Blocks, chartBlock{X: bucket*barPitch + 1, Y: y, Height: height, Tone: s.tone})
		clauses = append(clauses, formatOutcomes(jobs, series.IsPartial)+" "+s.word)
	}
	bar.Title = fmt.Sprintf("From %s UTC: %s", start.UTC().Format(time.TimeOnly), strings.Join(clauses, ", "))
	return bar
}

// roundUpForAxis returns the smallest number from n on that has only one digit other than 0.
func roundUpForAxis(n float64) float64 {
	n = max(n, 1)
	unit := math.Pow10(int(math.Log10(n)))
	return math.Ceil(n/unit) * unit
}

const maxStreakErrors = 3

// A streakCard is the data of the template "streak": a kind whose latest flows have all failed.
type streakCard struct {
	Name       string
	Length     int
	Errors     []streakError // the most frequent first
	MoreErrors int           // that are not shown
	URL        string        // of the kind's failed flows
	IsSample   bool          // some tenants were not read
}

// A streakError stands for the errors of a streak that differ only in ids and numbers.
type streakError struct {
	Count int
	Text  string // of the latest flow

	pattern string
}

// streakCards returns the streaks of the kinds that the page shows, and marks their groups.
func (r *request) streakCards(h *lastHour, groups []*group, byTenant bool) (cards []streakCard) {
	for _, streak := range h.Streaks {
		f := ops.Filter{Kind: countersign.JobSubject, Name: inspect.ExactName(streak.Trigger)}
		card := streakCard{Name: inspect.Label(streak.Trigger), Length: len(streak.Flows), URL: h.listLink(f, stateFailed)}
		isShown := false
		for _, g := range groups {
			if g.Name != streak.Trigger {
				continue
			}
			isShown = true
			g.HasStreak = !byTenant || slices.ContainsFunc(streak.Flows, func(f inspect.FailedFlow) bool { return f.Scope == g.Scope })
			card.IsSample = card.IsSample || slices.ContainsFunc(g.scopes, func(scope countersign.Scope) bool {
				return h.Skipped[inspect.QueueTrigger{Scope: scope, Trigger: g.Name}]
			})
		}
		if isShown {
			all := r.errorsOf(streak)
			card.Errors = all[:min(len(all), maxStreakErrors)]
			card.MoreErrors = len(all) - len(card.Errors)
			cards = append(cards, card)
		}
	}
	return cards
}

// errorsOf groups the errors of a streak. For an operator who may not see errors, they are all one group.
func (r *request) errorsOf(streak inspect.FailureStreak) (all []streakError) {
	for _, flow := range streak.Flows {
		r.store.hide(&flow.Error)
		pattern := errorgroup.Pattern(flow.Error, flow.IdempotencyID)
		if flow.Error == hiddenError { // its id could be one of these words
			pattern = hiddenError
		}
		i := slices.IndexFunc(all, func(e streakError) bool { return e.pattern == pattern })
		if i < 0 {
			i = len(all)
			all = append(all, streakError{Text: flow.Error, pattern: pattern})
		}
		all[i].Count++
	}
	slices.SortStableFunc(all, func(a, b streakError) int { return cmp.Compare(b.Count, a.Count) })
	return all
}

const (
	hourMaxAge   = time.Minute // for how long pages share one read of the last hour
	streakLength = 10          // how many of the latest flows of a kind must have failed for the overview to say so
)

// A lastHour is one read of how jobs and flows have ended. Requests share it, so it never changes. It has the errors of
// flows, which not every operator may see.
type lastHour struct {
	inspect.OutcomeReport
	since, until time.Time // by the store's clock; less than an hour apart if retention is shorter
	err          error     // then there is no report

	port   inspect.Port // nil if the store is not built on the engine
	tenant string       // of the request; empty for all
	scopes map[countersign.Scope]bool
}

// An hourCache keeps the reads of the last hour, so that open overviews cost one read in a minute together. A failed
// read is kept too, because a database that is too slow for it must not get it more often.
//
// Each request can have another tenant, or be shown other queues by a wrapper. So there is a read for each such view.
type hourCache struct {
	mu    sync.Mutex // is held during a read, which has a timeout
	reads []*lastHour
}

// get returns the last hour for the job kinds of an overview, or nil if it has none. The error is for the log, and only
// the request that has met it gets it.
func (c *hourCache) get(ctx context.Context, s operatorStore, o ops.Overview) (*lastHour, error) {
	wanted := &lastHour{since: o.Now.Add(-time.Hour), until: o.Now, tenant: s.shown.Tenant, scopes: map[countersign.Scope]bool{}}
	var triggers []inspect.QueueTrigger
	for _, p := range o.Places {
		if p.Kind == ops.TriggerPlace {
			wanted.scopes[p.Scope] = true
			triggers = append(triggers, inspect.QueueTrigger{Scope: p.Scope, Trigger: p.Name})
		}
	}
	if len(triggers) == 0 {
		return nil, nil
	}
	wanted.port, wanted.err = inspect.Of(s.db)
	if port.IsHidden(wanted.err) {
		return wanted, nil
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.reads = slices.DeleteFunc(c.reads, func(h *lastHour) bool { return o.Now.Sub(h.until).Abs() >= hourMaxAge })
	for _, h := range c.reads {
		if h.tenant == wanted.tenant && (port.IsUnwrapped(s.db) || h.serves(wanted)) {
			return h, nil
		}
	}
	// Other requests get this result too, so it must not fail because this one's browser has gone.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.timeout)
	defer cancel()
	wanted.err = wanted.read(ctx, triggers)
	c.reads = append(c.reads, wanted)
	return wanted, wanted.err
}

// serves reports whether a read will do for a view. It must have no tenant that the view hides. It may lack a few of
// the view's tenants, so that not each new one causes a read.
func (h *lastHour) serves(view *lastHour) bool {
	for scope := range h.scopes {
		if !view.scopes[scope] {
			return false
		}
	}
	return 10*len(h.scopes) >= 9*len(view.scopes)
}

func (h *lastHour) read(ctx context.Context, triggers []inspect.QueueTrigger) (err error) {
	if err := h.beginAfterPruning(ctx); err != nil {
		return err
	}
	req := inspect.CountOutcomes{Triggers: triggers, Since: h.since, Until: h.until, StreakLength: streakLength}
	h.OutcomeReport, err = storereader.New(h.port).CountOutcomes(ctx, req)
	return err
}

// beginAfterPruning shortens the period to the time whose jobs retention has left.
func (h *lastHour) beginAfterPruning(ctx context.Context) error {
	storage, canTell := h.port.(inspect.StorageReader)
	if !canTell {
		return nil
	}
	passes, err := storage.ReadPruning(ctx)
	for _, pass := range passes {
		if pass.Kind != inspect.JobRecords || pass.Keep <= 0 {
			continue
		}
		prunedAt := h.until // a scheduled pass can be running
		if pass.Mode == inspect.PrunedOnDemand && pass.Ended.Before(h.until) {
			prunedAt = pass.Ended
		}
		if cut := prunedAt.Add(-pass.Keep); cut.After(h.since) {
			h.since = cut
		}
	}
	return err
}
