package console

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/operating/ratetext"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

// checkLateness says why work that has not failed does not get its turn. Of several tenants, it explains the one that waits longest.
func (d *diagnosis) checkLateness() error {
	g := d.group
	p := g.late
	if p == nil {
		return nil
	}
	f := finding{Headline: "Work has waited for " + formatDuration(p.Age(d.now)), Advice: "Check that " + g.words.runner + " is running."}
	if len(d.findings) == 0 { // the note also tells of what the others have said
		f.Note = p.Note
	}
	switch {
	case g.Kind == ops.TriggerPlace:
		if err := d.explainLateJobs(&f, *p); err != nil {
			return err
		}
	case g.Outbox() != "":
		f.Headline += ": " + g.Outbox()
	case p.Running > 0:
		f.Advice = "Some of it is running, but the oldest does not get its turn."
	}
	if url := storyLink(p.Oldest); url != "" {
		f.Buttons = append(f.Buttons, button{Label: "See the oldest", URL: url})
	} else if url := g.ListURL(occurrence.Waiting); url != "" {
		f.Buttons = append(f.Buttons, button{Label: "See what waits", URL: url})
	} else if g.Kind == ops.SchedulePlace {
		f.Buttons = append(f.Buttons, button{Label: "See schedules", URL: listLink(g.Kind)})
	}
	d.add(f)
	return nil
}

// explainLateJobs replaces the advice to look for a missing worker, if the store knows better.
func (d *diagnosis) explainLateJobs(f *finding, p ops.Place) error {
	if p.Running == 0 && p.Waits.RateLimited == 0 && hasJobsWithoutReason(p) {
		running := runningJobsOf(p)
		firstToExpire, err := d.firstItems(running, 1)
		if err != nil {
			return err
		}
		if len(firstToExpire) > 0 && strings.HasPrefix(firstToExpire[0].Note, inspect.AbandonedNote) {
			f.Advice = "Its worker has stopped in the middle of a job, and no other one has taken over. Start a worker, and look for a crash in the log of the last one."
			f.Buttons = append(f.Buttons, button{Label: "See jobs without a worker", URL: filterLink("list", running)})
			return nil
		}
	}
	switch {
	case p.Waits.BehindOrderKey > 0 && p.Waits.Due+p.Waits.RateLimited == 0:
		f.Advice = "Jobs with one order key run one at a time, so neither more workers nor more concurrency would help."
		return nil
	case p.Running == 0 && p.Waits.Due > 0: // nothing but a worker is missing
		return nil
	}
	return d.explainLimits(f, p)
}

// hasJobsWithoutReason is true if jobs have lost their worker, but also if the store does not tell reasons or has cut a count.
func hasJobsWithoutReason(p ops.Place) bool {
	withReason := 0
	for _, n := range backlog.ByWait(p.Waits) {
		withReason += n
	}
	return p.Waiting+p.Later+p.Held > withReason
}

func runningJobsOf(p ops.Place) ops.Filter {
	return ops.Filter{Kind: countersign.JobSubject, Trigger: p.Subject, State: occurrence.InProgress}
}

// explainLimits says whether the rate limit, the concurrency or the workers' own limit keeps jobs waiting.
func (d *diagnosis) explainLimits(f *finding, p ops.Place) error {
	kinds, err := d.store.limits(d.Context(), ops.Filter{Trigger: p.Subject})
	if _, isErased := errors.AsType[*ops.UnknownSubjectError](err); isErased { // since the overview was read
		return nil
	}
	if err != nil {
		return err
	}
	limits := kinds[0].Limits
	hasRateLimit := limits.RateLimit != occurrence.RateLimit{}
	hasReasons := p.Waits != ops.WaitCounts{}
	switch {
	case p.Waits.RateLimited > 0:
		f.Headline = d.countJobs(p.Waits.RateLimited, "waits for the rate limit", "wait for the rate limit")
		f.Note = ""
		f.Advice = rateLimitAdvice(p, limits.RateLimit, d.now)
	case p.Running >= limits.Concurrency:
		f.Advice = "Its concurrency of " + formatNumber(limits.Concurrency) + " is used up, so more workers would not help. " +
			"Raise it, or find out why the running jobs take so long."
		f.Buttons = append(f.Buttons, button{Label: "See what runs", URL: filterLink("list", runningJobsOf(p))})
	case hasRateLimit && !hasReasons:
		f.Advice = "Its rate limit of " + ratetext.Limit(limits.RateLimit) + " can be the cause. If no job begins at all, a worker is missing."
	case p.Running > 0:
		f.Advice = "Jobs are running, and its concurrency of " + formatNumber(limits.Concurrency) + " has room for more. " +
			"So the workers are busy: add a worker, or raise WorkerOptions.Concurrency."
		return nil
	default:
		return nil
	}
	if d.operator.MayChangeLimits {
		f.Buttons = slices.Insert(f.Buttons, 0, button{Label: "Change limits", URL: limitsLink(p.Subject), IsPrimary: true})
	}
	return nil
}

func rateLimitAdvice(p ops.Place, limit occurrence.RateLimit, now time.Time) string {
	oldest := "The oldest has waited for " + formatDuration(p.Age(now)) + "."
	if limit.Count == 0 { // a compensation has the limit of the jobs that it compensates for
		return "Jobs begin as fast as the limit allows. " + oldest
	}
	advice := "Jobs begin as fast as the limit of " + ratetext.Limit(limit) + " allows. " + oldest
	const century = 100 * 365 * 24 * time.Hour
	left := time.Duration(min(float64(limit.Period)/float64(limit.Count)*float64(p.Waits.RateLimited), float64(century)))
	if p.AtLeast {
		return advice + " The backlog needs more than " + formatDuration(left) + "."
	}
	return advice + " The backlog needs about " + formatDuration(left) + "."
}

// checkOrder names the job that holds the order key of the first one that waits for it.
func (d *diagnosis) checkOrder() error {
	n := d.group.Waits.BehindOrderKey
	if n == 0 {
		return nil
	}
	filter := d.group.filter()
	filter.State = occurrence.State(jobwait.Ordered)
	f := finding{
		Headline: d.countJobs(n, "waits behind an order key", "wait behind an order key"),
		Advice:   "Each begins when the earlier jobs with its key have ended.",
		Buttons:  []button{{Label: "See them", URL: filterLink("list", filter)}},
	}
	behind, err := d.firstItems(d.filterFor(filter.State), 1)
	if err != nil {
		return err
	}
	for _, item := range behind {
		ahead, found, err := d.store.jobAhead(d.Context(), item.Subject)
		if err != nil {
			return err
		}
		if found {
			f.Samples = d.rows([]ops.Item{itemAhead(ahead, d.now)})
			f.Advice = "This job holds the key of the first of them. The next one begins when it has ended."
		}
	}
	d.add(f)
	return nil
}

// itemAhead has no actions. The job's story has them, but it reads too much for a page that the script keeps loading.
func itemAhead(job occurrence.Occurrence, now time.Time) ops.Item {
	item := ops.Item{
		Subject: countersign.NewSubject(countersign.JobSubject, job.ID),
		Title:   inspect.Label(job.Trigger) + " " + job.IdempotencyID,
		State:   string(job.State),
		Error:   job.LastError,
	}
	if job.State == occurrence.Waiting {
		item.Wait = string(inspect.GuessWait(job, now).Reason)
	} else if job.LeaseUntil.Before(now) {
		item.Note = inspect.AbandonedNote
	}
	return item
}

// jobAhead returns the job that holds the order key of another one. It finds none in a store without the private read.
func (s operatorStore) jobAhead(ctx context.Context, job countersign.Subject) (_ occurrence.Occurrence, found bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	p, err := inspect.ReachJobs(ctx, s.db)
	if port.IsHidden(err) {
		return occurrence.Occurrence{}, false, nil
	}
	if err != nil {
		return occurrence.Occurrence{}, false, err
	}
	reader, canTell := p.NewReader().(inspect.OrderReader)
	_, names, err := job.Parse()
	if err != nil || !canTell {
		return occurrence.Occurrence{}, false, err
	}
	places, err := s.db.FindOccurrences(ctx, occurrence.FindOccurrences{ID: names[0]})
	if err != nil || len(places) == 0 {
		return occurrence.Occurrence{}, false, err
	}
	ahead, found, err := reader.FindJobAhead(ctx, places[0])
	s.hide(&ahead.LastError)
	return ahead, found, err
}
