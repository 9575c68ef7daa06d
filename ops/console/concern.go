package console

import (
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

// maxConcerns limits the reads of the overview: each concern can cost one.
const maxConcerns = 6

// A concern is a group that needs somebody: what is wrong, why, and the buttons that help.
type concern struct {
	Group    *group
	Headline string
	Advice   string
	Sample   *record // the first record that is stuck
	Buttons  []button
}

func (r *request) concerns(groups []*group) ([]concern, error) {
	var concerns []concern
	for _, g := range groups[:min(len(groups), maxConcerns)] {
		c := concern{Group: g, Headline: headline(g)}
		if g.Paused && g.Button != nil {
			c.Buttons = append(c.Buttons, button{Label: g.Button.Label, URL: g.Button.URL, IsPrimary: true})
		}
		if g.isLate {
			c.addLateness()
		}
		if (g.Stuck > 0 || g.Failed > 0) && g.words.records != "" {
			if err := c.addSample(r); err != nil {
				return nil, err
			}
		}
		if len(c.Buttons) == 0 && g.Kind == ops.SchedulePlace {
			c.Buttons = append(c.Buttons, button{Label: "See schedules", URL: listLink(g.Kind)})
		}
		concerns = append(concerns, c)
	}
	return concerns, nil
}

func headline(g *group) string {
	var parts []string
	if g.Stuck > g.Held {
		parts = append(parts, count(g.Stuck-g.Held, g.words.oneStuck, g.words.stuck))
	}
	if g.Held > 0 && jobstep.IsFlow(g.Name) {
		parts = append(parts, count(g.Held, "flow is held", "flows are held"))
	} else if g.Held > 0 {
		parts = append(parts, count(g.Held, "job is held", "jobs are held"))
	}
	if g.isLate {
		parts = append(parts, "Work has waited for "+formatDuration(g.Age))
	}
	switch {
	case g.Paused && g.Tenants > 1:
		parts = append(parts, "Paused in "+count(g.paused, "tenant", "tenants"))
	case g.Paused:
		parts = append(parts, "Paused, with "+count(g.Waiting, "job", "jobs")+" waiting")
	}
	if g.Failed > 0 {
		parts = append(parts, count(g.Failed, "message was", "messages were")+" refused or given up")
	}
	return strings.Join(parts, ". ")
}

func (c *concern) addLateness() {
	g := c.Group
	c.Advice = "Check that " + g.words.runner + " is running."
	if g.Running > 0 {
		c.Advice = "Some of it is running, but the oldest does not get its turn. It may need more concurrency."
	}
	if url := g.OldestURL(); url != "" {
		c.Buttons = append(c.Buttons, button{Label: "See the oldest", URL: url})
	} else if url := g.ListURL(occurrence.Waiting); url != "" {
		c.Buttons = append(c.Buttons, button{Label: "See what waits", URL: url})
	}
}

func (c *concern) addSample(r *request) error {
	g := c.Group
	f := g.filter()
	f.Limit = pageSize              // a filter by name can pass over other records
	if g.Kind == ops.TriggerPlace { // no other tenant needs to be read
		f = ops.Filter{Kind: f.Kind, Trigger: g.stuckAt, Limit: 1}
	}
	page, err := r.store.list(r.Context(), f)
	if err != nil {
		return err
	}
	all := button{Label: "See all", URL: g.ListURL("")}
	if len(page.Items) == 0 {
		c.Buttons = append(c.Buttons, all)
		return nil
	}
	c.Sample = &r.rows(page.Items[:1])[0]
	if g.Stuck+g.Failed == 1 && len(c.Sample.Buttons) > 0 {
		c.Buttons = append(c.Buttons, c.Sample.Buttons...)
		return nil
	}
	if r.operator.MayAct && slices.Contains(page.Items[0].Actions, ops.Retry) {
		c.Buttons = append(c.Buttons, button{Label: verbs[ops.Retry].BulkLabel, URL: bulkLink(g.filter(), ops.Retry), IsPrimary: true})
	}
	c.Buttons = append(c.Buttons, all)
	return nil
}
