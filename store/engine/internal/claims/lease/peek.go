package lease

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/claims/search"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A peek is steps 2 and 3 of a claim, without locks and writes. It finds the job that a claim would take first from
// each kind.
//
// A claim blocks the jobs that wait for their order key, so that it reads them only once. A peek can't, so it stops at
// maxPeeked. It then returns a job that is only due: whoever claims because of it blocks the backlog, and gets the job
// behind it.

const (
	firstPeek = 8      // the first window of each kind
	maxPeeked = 50_000 // the windows of all kinds together, after the first round
)

// A peeked job is the one that a peek has found for a kind.
type peeked struct {
	queuerules.Candidate
	kind    schema.QueueTriggerKey
	isGuess bool // a claim has work to do in the kind, and may take another job or none
}

// rank puts flows after other jobs, because few workers can run them.
func (p peeked) rank() int {
	switch {
	case p.isGuess:
		return 2
	case jobstep.IsFlow(p.kind.Trigger):
		return 1
	}
	return 0
}

// Peek returns a job of each kind of a queue from which a worker could claim at this time, the best one first.
func Peek(ctx context.Context, db driver.Reader, scope countersign.Scope, now time.Time) ([]jobqueue.JobKey, error) {
	view, err := jobqueue.ReadAll(ctx, db, scope)
	if err != nil {
		return nil, err
	}
	p := peek{rows: map[schema.QueueTriggerKey]schema.QueueTriggerRow{}, now: now}
	p.request = occurrence.ClaimOccurrences{Scope: scope, Max: 1, Definitions: map[string]occurrence.Definition{}}
	for _, row := range view.Triggers {
		p.rows[row.Key()] = row
		p.request.Definitions[row.Trigger] = row.Definition()
	}
	view.Triggers = slices.DeleteFunc(view.Triggers, func(k schema.QueueTriggerRow) bool { return !k.Paused.At.IsZero() })
	due, err := search.FindDue(ctx, db, view, now)
	for window := firstPeek; err == nil && len(due) > 0; window *= windowGrowth {
		due, err = p.round(ctx, db, due, window)
	}
	if err != nil {
		return nil, err
	}
	if err := p.doubtLimited(ctx, db); err != nil {
		return nil, err
	}
	slices.SortFunc(p.found, func(a, b peeked) int { return cmp.Or(cmp.Compare(a.rank(), b.rank()), a.Compare(b.Candidate)) })
	keys := make([]jobqueue.JobKey, len(p.found))
	for i, job := range p.found {
		keys[i] = jobqueue.JobKey{Queue: job.kind.Queue, Number: job.Number}
	}
	return keys, nil
}

// A peek is one call of [Peek].
type peek struct {
	request occurrence.ClaimOccurrences // of a worker that has the stored definitions
	rows    map[schema.QueueTriggerKey]schema.QueueTriggerRow
	now     time.Time
	found   []peeked
}

// doubtLimited takes the jobs with named limits for guesses, so that they come after those that are sure to have room.
func (p *peek) doubtLimited(ctx context.Context, db driver.Reader) error {
	if len(p.found) < 2 {
		return nil
	}
	kinds := make([]string, len(p.found))
	for i, job := range p.found {
		kinds[i] = job.kind.Trigger
	}
	book := limits.NewBook(p.request.Scope.EventStore)
	if err := book.ReadLimits(ctx, db, kinds); err != nil {
		return err
	}
	for i, job := range p.found {
		p.found[i].isGuess = job.isGuess || len(book.LimitsOf(job.kind.Trigger)) > 0
	}
	return nil
}

// round looks at a window of each kind, and returns the kinds that need a wider one.
func (p *peek) round(ctx context.Context, db driver.Reader, due []search.DueKind, window int) (open []search.DueKind, _ error) {
	c := newClaim(p.request, Claimant{}, search.Batch{Kinds: due})
	c.now = p.now
	var windows windowReads
	for _, k := range c.kinds {
		c.resetKind(k, p.rows[k.Key()])
		for _, section := range k.Sections {
			windows.of(jobqueue.DueAfter, section, window).Add(k.Bounds.LookUp(k.QueueTriggerRow, section))
		}
	}
	c.shareLimits()
	if err := db.Read(ctx, windows.reads()...); err != nil {
		return nil, err
	}
	c.addCandidates(windows)
	if err := c.readCounts(ctx, db, leaseReads{}); err != nil {
		return nil, err
	}
	var guesses []peeked
	for _, k := range c.kinds {
		if len(k.lane.Candidates) == 0 || !k.lane.HasRoom() {
			continue
		}
		job, ok := firstToTake(k)
		switch {
		case ok && (!job.isGuess || len(k.truncated) == 0):
			p.found = append(p.found, job)
		case len(k.truncated) > 0:
			open = append(open, k.DueKind)
			guesses = append(guesses, peeked{Candidate: k.lane.Candidates[0], kind: k.Key(), isGuess: true})
		}
	}
	if len(open)*window*windowGrowth > maxPeeked {
		p.found = append(p.found, guesses...)
		return nil, nil
	}
	return open, nil
}

// firstToTake asks the rule for the kind's first pick, and takes no room. If the rule would only quarantine a job, that
// is a guess.
func firstToTake(k *claimKind) (job peeked, ok bool) {
	isExhausted := func(c queuerules.Candidate) bool { return c.Attempt >= k.lane.Settings.AttemptLimit }
	if i := slices.IndexFunc(k.lane.Candidates, isExhausted); i >= 0 {
		job = peeked{Candidate: k.lane.Candidates[i], kind: k.Key(), isGuess: true}
		ok = true
	}
	lane := k.lane
	lane.Candidates = slices.DeleteFunc(slices.Clone(lane.Candidates), isExhausted)
	lane.Admit = func(c queuerules.Candidate) bool {
		if !ok || job.isGuess {
			job = peeked{Candidate: c, kind: k.Key()}
			ok = true
		}
		return false
	}
	queuerules.DecideClaim([]*queuerules.Lane{&lane}, 1, nil)
	return job, ok
}
