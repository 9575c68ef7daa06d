package console

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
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

	IsEstimate, IsPartial bool // of some number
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
	inspect.OutcomeSeries
	URL string
}

// IsShortened reports whether retention has left less than an hour.
func (c *hourCard) IsShortened() bool { return c.Period < time.Hour }

// hourCard makes the card for all groups of job kinds. shown is their section.
func (r *request) hourCard(h *lastHour, groups []*group, shown section, byTenant bool) *hourCard {
	switch {
	case port.IsHidden(h.err):
		return &hourCard{Unread: "The console's store does not lead to one database, so it is not known how work has ended."}
	case h.err != nil:
		return &hourCard{Unread: "It is not known how work has ended, because the database failed or was too slow. The console tries again in a minute."}
	}
	card := &hourCard{Until: h.until, Period: h.until.Sub(h.since), Streaks: r.streakCards(h, groups, byTenant)}
	all := ops.Filter{Kind: countersign.JobSubject}
	kinds := groups
	if byTenant { // only all tenants together are a sample
		all.Name = inspect.ExactName(groups[0].Name)
		kinds = []*group{mergeTenants(groups)}
	}
	card.addTotals(h, kinds, all)

	if r.query.Get("kind") != "" { // the page's pager is for both tables
		groups = shown.Groups
	}
	for _, g := range groups {
		if row := h.rowOf(g); !row.Completed.IsZero() || !row.Failed.IsZero() || !row.Cancelled.IsZero() {
			card.Rows = append(card.Rows, row)
			card.noteAccuracy(row.Completed, row.Failed, row.Cancelled)
		}
	}
	slices.SortStableFunc(card.Rows, func(a, b hourRow) int { return cmp.Compare(b.Failed.count(), a.Failed.count()) })
	if len(card.Rows) > maxSectionRows && shown.AllURL != "" {
		card.Rows = card.Rows[:maxSectionRows]
		card.AllURL = shown.AllURL
	}
	return card
}

// mergeTenants returns a group with the name and all scopes of the groups of one kind.
func mergeTenants(groups []*group) *group {
	merged := &group{Place: ops.Place{Name: groups[0].Name}}
	for _, g := range groups {
		merged.scopes = append(merged.scopes, g.scopes...)
	}
	return merged
}

// addTotals adds the sums and the chart. Failed jobs and failed flows have different lists, so each has its own number.
func (c *hourCard) addTotals(h *lastHour, kinds []*group, all ops.Filter) {
	var sum inspect.OutcomeCounts
	failed := map[occurrence.State]*inspect.OutcomeSeries{}
	for _, kind := range kinds {
		counts := h.countsOf(kind)
		addCounts(&sum, &counts, 1)
		state := failedStateOf(kind.Name)
		if failed[state] == nil {
			failed[state] = &inspect.OutcomeSeries{}
		}
		addSeries(failed[state], &counts[inspect.Failed], 1)
	}
	add := func(label string, t tone, series *inspect.OutcomeSeries, state occurrence.State) {
		if series != nil {
			number := h.number(*series, all, state)
			c.Totals = append(c.Totals, hourTotal{label, t, number})
			c.noteAccuracy(number)
		}
	}
	add("Completed", good, &sum[inspect.Completed], occurrence.Completed)
	add("Failed jobs", bad, failed[occurrence.Quarantined], occurrence.Quarantined)
	add("Failed flows", bad, failed[stateFailed], stateFailed)
	add("Cancelled", neutral, &sum[inspect.Cancelled], occurrence.Cancelled)
	c.Chart = newHourChart(&sum, h.since, c.Period)
}

func (c *hourCard) noteAccuracy(numbers ...hourNumber) {
	for _, n := range numbers {
		c.IsEstimate = c.IsEstimate || n.IsEstimate
		c.IsPartial = c.IsPartial || n.IsPartial
	}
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
	return hourRow{
		Group:     g,
		Completed: h.number(counts[inspect.Completed], g.filter(), occurrence.Completed),
		Failed:    h.number(counts[inspect.Failed], g.filter(), failedStateOf(g.Name)),
		Cancelled: h.number(counts[inspect.Cancelled], g.filter(), occurrence.Cancelled),
	}
}

func (h *lastHour) number(series inspect.OutcomeSeries, f ops.Filter, state occurrence.State) hourNumber {
	return hourNumber{series, h.listLink(f, state)}
}

func (h *lastHour) listLink(f ops.Filter, state occurrence.State) string {
	f.State = state
	f.Since = h.since
	return filterLink("list", f)
}

// countsOf returns the sum of a group's tenants. If some were skipped, it extrapolates from the others.
func (h *lastHour) countsOf(g *group) inspect.OutcomeCounts {
	var read, skipped int
	var lacksTenant bool
	var sample inspect.OutcomeCounts
	for _, scope := range g.scopes {
		key := inspect.QueueTrigger{Scope: scope, Trigger: g.Name}
		switch counts := h.Counts[key]; {
		case !h.scopes[scope]:
			lacksTenant = true
		case h.Skipped[key]:
			skipped++
		case counts == nil: // nothing had ended, or the tenant had no such job yet
			read++
		default:
			read++
			addCounts(&sample, counts, 1)
		}
	}
	var sum inspect.OutcomeCounts
	addCounts(&sum, &sample, float64(read+skipped)/float64(max(read, 1)))
	for i := range sum {
		sum[i].IsEstimate = sum[i].IsEstimate || (skipped > 0 && read > 0)
		sum[i].IsPartial = sum[i].IsPartial || lacksTenant || read == 0
	}
	return sum
}

func addCounts(sum, counts *inspect.OutcomeCounts, weight float64) {
	for i := range sum {
		addSeries(&sum[i], &counts[i], weight)
	}
}

func addSeries(sum, series *inspect.OutcomeSeries, weight float64) {
	for i, n := range series.Buckets {
		sum.Buckets[i] += n * weight
	}
	sum.IsEstimate = sum.IsEstimate || series.IsEstimate
	sum.IsPartial = sum.IsPartial || series.IsPartial
}

func (n hourNumber) count() (sum float64) {
	for _, jobs := range n.Buckets {
		sum += jobs
	}
	return sum
}

// IsZero reports whether it is certain that no job has ended in this way.
func (n hourNumber) IsZero() bool { return n.count() == 0 && !n.IsEstimate && !n.IsPartial }

// HasSome reports whether a job was seen.
func (n hourNumber) HasSome() bool { return n.count() > 0 }

// Label returns the count as it is shown.
func (n hourNumber) Label() string { return formatOutcomes(n.count(), &n.OutcomeSeries) }

// formatOutcomes formats a number of jobs that is as accurate as a series. An estimate has two significant digits.
func formatOutcomes(jobs float64, series *inspect.OutcomeSeries) string {
	switch {
	case jobs == 0 && (series.IsEstimate || series.IsPartial):
		return "?"
	case series.IsEstimate:
		unit := math.Pow10(max(int(math.Log10(jobs))-1, 0))
		return "~" + formatCount(max(int(math.Round(jobs/unit)*unit), 1), series.IsPartial)
	}
	return formatCount(int(jobs), series.IsPartial)
}
