package console

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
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

const (
	maxCardGroups  = 3
	maxCardSamples = 3 // of calls, which need a decision each

	// maxCardFailures is how many records a finding groups. It is less than a list does, because the script keeps loading the overview.
	maxCardFailures = 1_000
)

// checkStuck tells of the records that have stopped for good, and wait for a decision.
func (d *diagnosis) checkStuck() error {
	g := d.group
	stuck := backlog.Place(g.Place).Stopped()
	if stuck+g.Replayable+g.Reopenable == 0 {
		return nil
	}
	f := finding{Headline: stuckHeadline(g, stuck), Tooltip: stuckInAPIWords(g, stuck)}
	var err error
	switch g.Kind {
	case ops.SchedulePlace, ops.ErasurePlace: // they have no list of their records
		f.Note = g.Note
		f.Error = g.Error
		if g.Kind == ops.SchedulePlace {
			f.Buttons = append(f.Buttons, button{Label: "See schedules", URL: listLink(g.Kind)})
		}
	case ops.NewJobsPlace:
		f.Advice = "Such a row is kept as a dead letter, and its job is not recorded. Repair the cause, and then replay it."
		err = d.addCalls(&f)
	case ops.GatePlace:
		err = d.addCalls(&f)
	case ops.TriggerPlace:
		f.Advice = "A quarantined job is not tried again by itself."
		err = d.addFailures(&f, d.filterFor(occurrence.Quarantined), stuck)
		if f.remedy == ops.Retry { // a job that was stopped or given up can only be cancelled
			f.Advice += " Repair the cause, and then retry."
		}
	case ops.ProjectionPlace, ops.ObserverPlace:
		err = d.addFailures(&f, d.filterFor(occurrence.Quarantined), stuck)
	default:
		if g.HeldKeys > 0 {
			f.Advice = "Later messages with the same key wait for a parked message. Retry or skip it, and they follow."
		}
		err = d.addFailures(&f, d.filterFor(""), stuck)
	}
	d.add(f)
	return err
}

func stuckHeadline(g *group, stuck int) string {
	var parts []string
	if stuck > 0 && g.areCallsOfJobs() {
		parts = append(parts, g.count(stuck, "call needs a decision", "calls need a decision"))
	} else if stuck > 0 {
		parts = append(parts, g.count(stuck, g.words.oneStuck, g.words.stuck))
	}
	if failed := g.Replayable + g.Reopenable - g.ReopenedByReplay; failed > 0 {
		parts = append(parts, g.count(failed, "message was", "messages were")+" refused or given up")
	}
	return strings.Join(parts, ". ")
}

func stuckInAPIWords(g *group, stuck int) string {
	switch {
	case stuck == 0:
		return ""
	case g.Kind == ops.RelayPlace:
		return g.count(stuck, "effect is parked", "effects are parked")
	case g.Kind == ops.GatePlace:
		return g.count(stuck, "delivery needs a decision", "deliveries need a decision")
	}
	return ""
}

func (d *diagnosis) checkHeld() error {
	g := d.group
	if g.Held == 0 {
		return nil
	}
	f := finding{
		Headline: d.countJobs(g.Held, "is held", "are held"),
		Advice:   "A held job goes on by itself once a deployment has removed the cause in its error.",
	}
	if jobstep.IsFlow(g.Name) {
		f.Advice = "Nothing is undone or lost while a flow is held. Repair the cause and retry, give the step its outcome, or cancel and undo the flow."
	}
	err := d.addFailures(&f, d.filterFor(occurrence.State(jobwait.Held)), g.Held)
	d.add(f)
	return err
}

const attemptsGoOn = "Attempts go on by themselves, with growing delays."

// checkFailing tells of the records that fail, and are tried again by themselves.
func (d *diagnosis) checkFailing() error {
	g := d.group
	if g.Failing == 0 {
		return nil
	}
	retrying := d.filterFor(occurrence.State(jobwait.Retrying))
	if g.Kind == ops.GatePlace {
		retrying.State = stateFailing
	}
	var f finding
	if err := d.addFailures(&f, retrying, g.Failing); err != nil {
		return err
	}
	if len(f.Failures.Groups) == 0 && len(f.Samples) == 0 { // their next attempts are running
		f.Error = g.Error
	}
	switch g.Kind {
	case ops.TriggerPlace:
		d.describeFailingJobs(&f)
	case ops.RelayPlace:
		d.describeFailingOutbox(&f, retrying)
	case ops.GatePlace:
		f.Headline = g.count(g.Failing, "message is failing", "messages are failing")
		f.Advice = "The broker delivers a message again until its handler succeeds, or its attempts are used up."
	default:
		f.Headline = g.count(g.Failing, "partition is failing", "partitions are failing")
		f.Advice = d.nextAttempts(attemptsGoOn) + " The later events of a partition wait until then."
	}
	d.add(f)
	return nil
}

// nextAttempts returns the promise that failing work is tried again, unless nobody is known to keep it.
func (d *diagnosis) nextAttempts(promise string) string {
	lacksRunner := func(p ops.Place) bool { return p.Failing > 0 && p.Running == 0 && p.NoListedProcess }
	if !slices.ContainsFunc(d.group.urgent, lacksRunner) {
		return promise
	}
	where := ""
	if d.group.Tenants > 1 {
		where = " in at least one tenant"
	}
	return "The next attempt needs " + d.group.words.runner + ", but no listed process handles it" + where + ". Calls of RunDue or CatchUp are not listed."
}

func (d *diagnosis) describeFailingJobs(f *finding) {
	g := d.group
	f.Headline = d.countJobs(g.Failing, "is failing", "are failing")
	if !g.FailingSince.IsZero() {
		f.Advice = "The first failure was " + formatRelative(g.FailingSince, d.now) + ". "
	}
	if g.BlockedKeys > 0 {
		f.Advice += "A job with an order key is not quarantined. The later jobs of its key wait until it succeeds, or you cancel it. "
	}
	isFailing := func(p ops.Place) bool { return p.Failing > 0 }
	isTriedAgain := func(p ops.Place) bool { return p.Failing > 0 && !p.Paused }
	switch {
	case !slices.ContainsFunc(g.urgent, isTriedAgain):
		f.Advice += "There is no next attempt while the job kind is paused."
	case slices.ContainsFunc(g.late, isFailing): // checkLateness has the cause
		f.Advice += "The next attempts are also late: see below."
	case f.remedy == "":
		f.Advice += d.nextAttempts(attemptsGoOn)
	default:
		f.Advice += d.nextAttempts(attemptsGoOn) + " Once the cause is repaired, you can end the delay."
	}
}

func (d *diagnosis) describeFailingOutbox(f *finding, retrying ops.Filter) {
	g := d.group
	f.Headline = "Sending fails"
	if waiting := g.Outbox(); waiting != "" {
		f.Headline += ", with " + waiting + " waiting"
	}
	switch {
	case g.RetryAt.After(d.now):
		f.Advice = "The next attempt is " + formatRelative(g.RetryAt, d.now) + ". If the receiver is back, you can end the delay."
	case !g.RetryAt.IsZero() && d.now.Sub(g.RetryAt) > d.maxAge:
		f.Advice = "The next attempt was due " + formatRelative(g.RetryAt, d.now) + ". "
		d.adviseOnRunner(f, g.Place)
	default:
		f.Advice = d.nextAttempts("The relay keeps trying.")
	}
	// Only the first message of each key fails. A button with their number would hide those that follow them.
	if len(f.Failures.Groups) == 1 {
		f.Failures.Groups[0].Count = ""
		f.Failures.Groups[0].Buttons = nil
	}
	for i := range f.Samples {
		f.Samples[i].Buttons = nil
	}
	f.Buttons = nil
	if f.remedy == ops.Run && d.operator.MayAct {
		f.Buttons = append(f.Buttons, button{Label: sendNow.Label, URL: bulkLink(retrying, ops.Run), IsPrimary: true})
	}
	f.Buttons = append(f.Buttons, button{Label: "See all", URL: g.ListURL(occurrence.Waiting)})
}

// firstItems returns at most limit of the records that a filter finds.
func (d *diagnosis) firstItems(f ops.Filter, limit int) ([]ops.Item, error) {
	page, err := d.firstPage(f)
	return page.Items[:min(limit, len(page.Items))], err
}

// firstPage is empty if the store does not have the list. The card can do without it.
func (d *diagnosis) firstPage(f ops.Filter) (ops.Page, error) {
	f.Limit = pageSize // a filter by name or by reason can pass over other records
	page, err := d.store.list(d.Context(), f)
	if errors.Is(err, errors.ErrUnsupported) {
		return ops.Page{}, nil
	}
	return page, err
}

// addFailures adds the errors of the n records that a filter finds. A single record comes with its own buttons, and several come
// in groups. Each button for several leads to a preview of just the filter's state.
func (d *diagnosis) addFailures(f *finding, filter ops.Filter, n int) error {
	page, err := d.firstPage(filter)
	if err != nil {
		return err
	}
	f.remedy = d.bulkRemedy(filter, page)
	items := page.Items[:min(1, len(page.Items))]
	f.Samples = d.rows(items)
	if n == 1 && len(items) == 1 && len(f.Samples[0].Buttons) > 0 {
		return nil
	}
	if d.group.OldSteps > 0 || slices.ContainsFunc(page.Items, func(item ops.Item) bool { return item.OldStep.Name != "" }) {
		f.Warning = "At least one flow of this kind has a step that was " + oldStepWarning
	}
	if n > 1 {
		if f.Failures, err = d.largestFailureGroups(filter); err != nil {
			return err
		}
	}
	hasGroups := len(f.Failures.Groups) > 0
	for _, g := range f.Failures.Groups {
		f.remedy = cmp.Or(f.remedy, g.remedy)
	}
	if f.remedy != "" && d.operator.MayAct {
		f.Buttons = append(f.Buttons, button{Label: verbs[f.remedy].BulkLabel, URL: bulkLink(filter, f.remedy), IsPrimary: !hasGroups})
	}
	if len(items) == 1 {
		f.Samples[0].Buttons = nil
		if hasGroups { // the error of the first one can be a rare one
			f.First = &f.Samples[0]
			f.Samples = nil
		}
	}
	f.Buttons = append(f.Buttons, button{Label: "See all", URL: filterLink("list", filter)})
	return nil
}

// bulkRemedy returns the action that tries some records of a filter again, or "" if its preview would have none.
func (d *diagnosis) bulkRemedy(filter ops.Filter, first ops.Page) ops.Action {
	for _, action := range []ops.Action{ops.Retry, ops.Run} {
		if slices.ContainsFunc(first.Items, func(item ops.Item) bool { return slices.Contains(item.Actions, action) }) {
			return action
		}
	}
	// Records that are due offer nothing, and can fill the page before those in their delay.
	_, canWake := d.store.db.(occurrence.Waker)
	hasDelayed := (canWake && d.group.Later > 0) || d.group.Kind == ops.RelayPlace
	if filter.State == occurrence.State(jobwait.Retrying) && first.Next != "" && hasDelayed {
		return ops.Run
	}
	return ""
}

// largestFailureGroups has no groups for an operator who may not see errors.
func (d *diagnosis) largestFailureGroups(filter ops.Filter) (failureGroups, error) {
	filter.Limit = maxCardFailures
	all, err := d.failureGroups(filter)
	if errors.Is(err, errors.ErrUnsupported) {
		return failureGroups{}, nil
	}
	shown := min(len(all.Groups), maxCardGroups)
	all.MoreGroups += len(all.Groups) - shown
	all.Groups = all.Groups[:shown]
	return all, err
}

// addCalls adds the first calls and messages of a gate. They are not grouped, because the answer for one says nothing about the next.
func (d *diagnosis) addCalls(f *finding) error {
	filter := d.filterFor("")
	items, err := d.firstItems(filter, maxCardSamples)
	if err != nil {
		return err
	}
	f.Samples = d.rows(items)
	if len(items) > 0 && items[0].State == string(ack.EffectIndeterminate) {
		f.Advice = "Nobody knows whether such a call has happened, so it is not made again. Ask the other system, and then say what you have found."
	}
	if err := d.offerReplay(f); err != nil {
		return err
	}
	if d.group.Stuck+d.group.Reopenable-d.group.ReopenedByReplay > 1 || len(items) == 0 || len(f.Samples[0].Buttons) == 0 {
		f.Buttons = append(f.Buttons, button{Label: "See all", URL: filterLink("list", filter)})
	}
	return nil
}

// offerReplay adds the button that replays several dead letters. The samples can all be others, such as conflicts.
func (d *diagnosis) offerReplay(f *finding) error {
	if d.group.DeadLetters < 2 || !d.operator.MayAct {
		return nil
	}
	filter := d.filterFor("dead_letter")
	page, err := d.firstPage(filter)
	if slices.ContainsFunc(page.Items, func(item ops.Item) bool { return slices.Contains(item.Actions, ops.Replay) }) {
		f.Buttons = append(f.Buttons, button{Label: verbs[ops.Replay].BulkLabel, URL: bulkLink(filter, ops.Replay), IsPrimary: true})
	}
	return err
}

// checkDeadlock names the flows that wait for each other.
func (d *diagnosis) checkDeadlock() error {
	if d.group.Deadlocked == 0 {
		return nil
	}
	return d.addFlows(stateDeadlocked, finding{
		Headline: d.countJobs(d.group.Deadlocked, "is deadlocked", "are deadlocked"),
		Advice:   "Later flows with their order keys wait too. To prevent it, let no child wait for a key that another parent can hold.",
	})
}

// checkUnread names the flows with unread signals.
func (d *diagnosis) checkUnread() error {
	if d.group.Unread == 0 {
		return nil
	}
	return d.addFlows(stateUnread, finding{
		Headline: d.countJobs(d.group.Unread, "has unread signals", "have unread signals"),
		Advice:   "The senders of these signals got no error, but no step has taken them.",
	})
}

// checkWarned names the flows whose round is large, or that continue without waiting.
func (d *diagnosis) checkWarned() error {
	if d.group.Warned == 0 {
		return nil
	}
	return d.addFlows(stateWarned, finding{
		Headline: d.countJobs(d.group.Warned, "has a warning about its rounds", "have a warning about their rounds"),
		Advice:   "Check where the code calls Continue. A warning goes away with its cause.",
	})
}

// addFlows adds a finding with the first flow in a state. Its note says what to do.
func (d *diagnosis) addFlows(state occurrence.State, f finding) error {
	filter := d.filterFor(state)
	items, err := d.firstItems(filter, 1)
	f.Samples = d.rows(items)
	f.Buttons = []button{{Label: "See all", URL: filterLink("list", filter)}}
	d.add(f)
	return err
}

// checkRefused tells of the messages that a consumer has lately refused, or given up without a dead letter
// that can be replayed.
func (d *diagnosis) checkRefused() error {
	g := d.group
	since := d.now.Add(-deadletter.RefusalShownFor)
	if !g.RefusedAt.After(since) {
		return nil
	}
	when := formatRelative(g.RefusedAt, d.now)
	cause := backlog.Place(g.Place).DescribeRefusal()
	f := finding{
		Headline: "Messages were refused before they reached a handler",
		Note:     "The latest was refused " + when + ", because " + cause + ".",
		Advice:   "Correct the sender, and let it send the messages again. This card goes away a day after the last refusal.",
	}
	if g.Refusal == ack.Exhausted {
		f.Headline = "Messages were given up, and their work is not done"
		f.Note = "The latest was given up " + when + ", because " + cause + "."
		f.Advice = "Repair the cause. Then publish the messages again from their dead-letter destination, " +
			"or let the sender repeat them. This card goes away a day after the last one."
	}
	all := d.filterFor("refused")
	recent := all
	recent.Since = since
	if g.AtLeast || g.Refused > pageSize { // finding samples among the old refusals would take many reads
		f.Buttons = append(f.Buttons, button{Label: "See the new ones", URL: filterLink("list", recent)})
	} else if len(d.findings) == 0 { // otherwise checkStuck has shown samples
		items, err := d.firstItems(recent, maxCardSamples)
		if err != nil {
			return err
		}
		f.Samples = d.rows(items)
	}
	f.Buttons = append(f.Buttons, button{Label: "See all refused", URL: filterLink("list", all)})
	d.add(f)
	return nil
}
