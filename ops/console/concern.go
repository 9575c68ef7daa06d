package console

import (
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

// maxConcerns limits the reads of the overview. A concern has a limited number of findings, and each reads a limited number of records.
const maxConcerns = 6

// A concern is the card of a group that needs attention.
type concern struct {
	Group    *group
	Findings []finding
}

// A finding is one thing that is wrong: what, why, and the buttons that help.
type finding struct {
	Headline string
	Tooltip  string // the headline in the words of the API, the logs and the subjects, if these differ
	Failures failureGroups
	Samples  []record // with their errors and buttons
	First    *record  // instead of a sample, if there are failures
	Error    string   // if there is no record to show
	Note     string   // of the place
	Warning  string   // about the buttons for several records
	Advice   string
	Buttons  []button

	Tenant      string // that the finding describes, if the group has several
	MoreTenants int    // with the same cause

	remedy ops.Action // that some of its records offer
}

// A diagnosis collects the findings about one group.
type diagnosis struct {
	*request
	group    *group
	now      time.Time // the store's
	findings []finding
}

func (r *request) concerns(groups []*group, now time.Time) ([]concern, error) {
	var concerns []concern
	for _, g := range groups[:min(len(groups), maxConcerns)] {
		d := diagnosis{request: r, group: g, now: now}
		for _, check := range []func() error{
			d.checkStuck, d.checkHeldKeys, d.checkRefused, d.checkHeld, d.checkDeadlock, d.checkFailing, d.checkPause, d.checkLateness,
			d.checkDoubt, d.checkOrder, d.checkUnread, d.checkWarned,
		} {
			if err := check(); err != nil {
				return nil, err
			}
		}
		g.HasCard = true
		concerns = append(concerns, concern{Group: g, Findings: withoutRepeatedErrors(d.findings)})
	}
	return concerns, nil
}

// withoutRepeatedErrors leaves each long error of a card only where it is first shown, as when three calls have met the same outage.
func withoutRepeatedErrors(findings []finding) []finding {
	isShown := map[string]bool{}
	showOnce := func(errorText *string) {
		text := *errorText
		if isShown[text] && foldError(text).Folded != "" {
			*errorText = "(the same error as above)"
		}
		isShown[text] = true
	}
	for i := range findings {
		f := &findings[i]
		for j := range f.Failures.Groups {
			showOnce(&f.Failures.Groups[j].Error)
		}
		for j := range f.Samples {
			showOnce(&f.Samples[j].Error)
		}
		showOnce(&f.Error)
	}
	return findings
}

func (d *diagnosis) add(f finding) { d.findings = append(d.findings, f) }

// filterFor finds the group's records in a state. If only one tenant needs attention, no other one is read.
func (d *diagnosis) filterFor(state occurrence.State) ops.Filter {
	f := d.group.filter()
	if d.group.Kind == ops.TriggerPlace && len(d.group.urgent) == 1 {
		f = ops.Filter{Kind: f.Kind, Trigger: d.group.urgent[0].Subject}
	}
	f.State = state
	return f
}

// countJobs is as in "1 flow is held" and "2 jobs are held".
func (d *diagnosis) countJobs(n int, oneDoes, manyDo string) string {
	noun := "job"
	if jobstep.IsFlow(d.group.Name) {
		noun = "flow"
	}
	return d.group.count(n, noun+" "+oneDoes, noun+"s "+manyDo)
}

func (d *diagnosis) checkPause() error {
	g := d.group
	if !g.Paused {
		return nil
	}
	f := finding{Headline: "Paused, with " + g.count(backlog.Place(g.Place).AllWaiting(), "job", "jobs") + " waiting", Advice: "None of its jobs begins until somebody resumes it."}
	if g.Tenants > 1 {
		f.Headline = "Paused in " + count(g.paused, "tenant", "tenants")
	}
	if g.paused < g.Tenants {
		f.Headline = g.PauseLabel()
		f.Advice = "No job of a paused tenant begins until somebody resumes it. The other tenants' jobs go on."
	}
	for _, p := range g.urgent {
		if p.Paused && f.Note == "" { // it says who has paused it, and why
			f.Note = g.noteOf(p)
		}
	}
	if d.operator.MayAct {
		f.Buttons = g.pauseButtons()
		f.Buttons[0].IsPrimary = true
	}
	d.add(f)
	return nil
}

// checkDoubt only points to the calls. They have a card of their own, with the buttons.
func (d *diagnosis) checkDoubt() error {
	if n := d.group.Waits.InDoubt; n > 0 {
		f := d.group.filter()
		f.State = occurrence.State(jobwait.InDoubt)
		d.add(finding{
			Headline: d.countJobs(n, "has a call in doubt", "have a call in doubt"),
			Advice:   "A retry can't help. Find out whether the call has happened, and say so under Calls.",
			Buttons:  []button{{Label: "See them", URL: filterLink("list", f)}},
		})
	}
	return nil
}
