package console

import (
	"cmp"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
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
