package occurrence

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/timer"
)

// A busy worker works in rounds: it claims, pauses for as long as its [pace] says, and stores the completions that have gathered
// meanwhile. So the jobs of a round share two transactions, instead of having two each.
//
// # Invariants
//
//   - Completions wait only during a pause, and are stored before the next claim. So they hold no place that this claim needs, and a
//     worker that does not pause stores each at once.
//   - Only a plain completion waits. Any other outcome is stored at once, and so is that of a flow, of a job with an order key, and of
//     one that the store calls fragile.
//   - There is no pause while more jobs can be claimed. A pause ends as soon as a job has freed a place in a kind or a named limit that was
//     full or an order key that was needed, a rate limit lets a job begin, the store says that others wait for a job, or the worker stops.
//   - Without a [jobhost.Report] the worker can't know these things, and does not pause.

// A gathering is the state of a worker's round. It is safe for concurrent use.
type gathering struct {
	mu    sync.Mutex
	pause *pause                 // nil between pauses
	freed map[jobhost.Limit]bool // by the outcomes that were stored since the last claim began
}

// A pause is the time between two claims of a busy worker.
type pause struct {
	gathers bool // completions wait for its end
	full    map[jobhost.Limit]bool
	hasRoom chan struct{} // gets a value when one of these has a free place
	ended   chan struct{} // is closed when the completions can go to the store
	stored  chan struct{} // is closed when they all have

	unstored int // completions that have waited; gathering.mu guards it
}

func (g *gathering) beforeClaim() {
	g.mu.Lock()
	defer g.mu.Unlock()
	clear(g.freed)
}

// planPause follows a claim that has got jobs and has lasted for took. The pause is nil if the next claim is to come at once.
func (r *run) planPause(tasks []*task, report *jobhost.Report, took time.Duration) (_ *pause, length time.Duration) {
	if report == nil || len(tasks) == 0 {
		return nil, 0
	}
	length = r.pace.afterClaim(tasks, report, took, report.HasMore || hasFullKind(tasks, report))
	if length == 0 || report.HasMore {
		return nil, 0
	}
	if report.UntilToken > 0 {
		length = min(length, report.UntilToken)
	}
	return r.gathering.begin(report.Full, r.pace.hasPaid), length
}

func hasFullKind(tasks []*task, report *jobhost.Report) bool {
	for _, t := range tasks {
		if report.Full[t.kindLimit()] || (t.hasNamedLimits() && report.Full[jobhost.NamedLimits]) {
			return true
		}
	}
	return false
}

// begin returns a new pause, or nil if something that was full has been freed since the claim began.
func (g *gathering) begin(full map[jobhost.Limit]bool, gathers bool) *pause {
	g.mu.Lock()
	defer g.mu.Unlock()
	for limit := range full {
		if g.freed[limit] {
			return nil
		}
	}
	g.pause = &pause{gathers: gathers, full: full, hasRoom: make(chan struct{}, 1), ended: make(chan struct{}), stored: make(chan struct{})}
	return g.pause
}

// waitOut returns when a pause is over and its completions are stored. If that takes long, the worker claims all the same.
func (r *run) waitOut(ctx context.Context, p *pause, length time.Duration, hurry <-chan struct{}) {
	due, stopTimer := timer.Start(length)
	defer stopTimer()
	select {
	case <-due:
		if length == r.pace.length {
			r.pace.afterWholePause()
		}
	case <-p.hasRoom:
	case <-hurry:
	case <-ctx.Done():
	}
	r.gathering.end()
	overdue, stopTimer := timer.Start(r.pace.longest)
	defer stopTimer()
	select {
	case <-p.stored:
	case <-overdue:
	case <-ctx.Done():
	}
}

// end lets the completions of the pause go to the store.
func (g *gathering) end() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.pause.ended)
	if g.pause.unstored == 0 {
		close(g.pause.stored)
	}
	g.pause = nil
}

// settleInRound is [task.settle] at the end of the worker's pause, if the outcome can wait for that.
func (t *task) settleInRound(out outcome) error {
	var joined *pause
	switch {
	case !t.canWait(out):
	case t.isFromIntake:
		t.intake.completions.await(t.stopping)
	default:
		joined = t.gathering.join(t)
	}
	defer t.gathering.noteStored(t, joined)
	if joined != nil {
		<-joined.ended
	}
	return t.settle(out)
}

func (t *task) canWait(out outcome) bool {
	isCompletion := out.err == nil && t.jobState.get() == jobLeased
	return isCompletion && !t.isFragile && t.OrderKey == "" && !jobstep.IsFlow(t.Trigger)
}

// join returns the pause for whose end a completion must wait, or nil.
func (g *gathering) join(t *task) *pause {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.pause == nil || !g.pause.gathers || g.pause.full[t.kindLimit()] || (t.hasNamedLimits() && g.pause.full[jobhost.NamedLimits]) {
		return nil
	}
	g.pause.unstored++
	return g.pause
}

// noteStored follows each outcome. joined is the result of join, or nil.
func (g *gathering) noteStored(t *task, joined *pause) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if joined != nil {
		joined.unstored--
		if joined.unstored == 0 {
			close(joined.stored)
		}
	}
	g.noteFreed(t.kindLimit())
	if t.hasNamedLimits() {
		g.noteFreed(jobhost.NamedLimits)
	}
	if t.OrderKey != "" {
		g.noteFreed(jobhost.Limit{Scope: t.Scope, OrderKey: t.OrderKey})
	}
}

// noteFreed needs g.mu.
func (g *gathering) noteFreed(limit jobhost.Limit) {
	if g.freed == nil {
		g.freed = map[jobhost.Limit]bool{}
	}
	g.freed[limit] = true
	if g.pause != nil && g.pause.full[limit] {
		select {
		case g.pause.hasRoom <- struct{}{}:
		default:
		}
	}
}

func (t *task) kindLimit() jobhost.Limit { return jobhost.Limit{Scope: t.Scope, Trigger: t.Trigger} }

func (t *task) hasNamedLimits() bool { return len(t.options[t.Trigger].Limits) > 0 }

const (
	longestPause = 42 * time.Millisecond // between two claims; with the transactions around it, a round takes about 50 ms

	leastSample = 32    // claims that must follow each other closely before a worker tries a pause
	mostSample  = 1_024 // the same after several pauses in vain
	leastAges   = 8     // that a sample must have measured

	ageLifetime = 64 // pauses for which the worker relies on a great usual age
)

// A pace decides how long a worker pauses after a claim, so that the next one gets several jobs. A transaction costs the database
// about as much as ten jobs in it do. The pace can go if a claim ever costs no more than its jobs.
//
// A pause pays only if jobs keep coming meanwhile. If their senders wait for the worker, as in a chain of jobs, it only makes them
// slow. Both sorts of load look alike until the worker pauses. So it tries that, and looks at what has come.
//
// # Steps
//
//  1. Without pausing, the worker counts a sample of claims. If they have followed each other closely, it tries a pause of a few
//     of their gaps.
//  2. The claims after a pause get what was recorded during it. If a job has come in its second half, the pause has paid, and the
//     next one is twice as long, up to the longest.
//  3. Otherwise the pause was in vain, and the worker goes back to step 1. If it had not reached the longest pause, the next sample
//     is twice as large, so that a chain is rarely held up. Among the longest pauses it takes two such in a row, since one can be chance.
//  4. A job that has come just after the pause proves nothing. Another worker may have taken the earlier ones, or its sender has
//     waited for a completion. So the pauses go on, but completions wait only after one that has paid. Such a sender then comes
//     early, which leads to step 3.
//  5. A claim that had to wait long for jobs shows that the load is over, and also leads to step 1.
//
// A job is seen only when its transaction has committed, which can be long after its time of recording. So step 1 also measures how
// old a job usually is when it is claimed, and step 2 allows for that. If that age is great, any pause seems to pay once the jobs are
// recorded faster. So the worker then measures it again from time to time.
//
// Only the goroutine that claims uses a pace.
type pace struct {
	longest time.Duration
	length  time.Duration // of the next pause; 0 in step 1
	hasPaid bool          // so completions can wait: see step 4

	sampleSize  int
	sampled     int             // claims so far
	sampleBegan time.Time       // by the store's clock, like all times here but the next
	ownBegan    time.Time       // the same by the clock of the process
	ages        []time.Duration // of the youngest new job in each claim of the sample, unless that was from a backlog
	usualAge    time.Duration   // their lower quartile

	lastClaim time.Time
	review    *pauseReview // nil unless a pause has run to its end, and has no verdict yet
	misses    int          // pauses in a row that were in vain
	verdicts  int          // since the sample
}

// A pauseReview collects what has come during a pause.
type pauseReview struct {
	began, ended time.Time // the claims before and after it
	due          time.Time // the earliest time at which it can have ended
	lastArrival  time.Time // until ended
	lastInPause  time.Time // the same before due
}

// newPace keeps the pauses far below the lease, so that no job needs a renewal because of one.
func newPace(lease time.Duration) pace {
	return pace{longest: min(longestPause, lease/10), sampleSize: leastSample}
}

// afterClaim returns how long to pause after a claim that has got jobs. took is how long the call has lasted. isCut says that the
// claim has left due jobs, or may have.
func (p *pace) afterClaim(tasks []*task, report *jobhost.Report, took time.Duration, isCut bool) time.Duration {
	switch {
	case took > 2*p.longest:
		p.restart()
	case p.length == 0:
		p.sample(tasks, report.Now, isCut)
	case p.review != nil:
		p.review.add(tasks, report.Now)
		if !isCut { // the latest jobs come last
			p.judge()
		}
	}
	p.lastClaim = report.Now
	return p.length
}

// afterWholePause says that nothing has cut the pause short.
func (p *pace) afterWholePause() {
	if p.review == nil {
		p.review = &pauseReview{began: p.lastClaim, due: p.lastClaim.Add(p.length)}
	}
}

func (p *pace) restart() {
	*p = pace{longest: p.longest, sampleSize: p.sampleSize}
}

// sample is step 1.
func (p *pace) sample(tasks []*task, now time.Time, isCut bool) {
	if p.sampled == 0 {
		p.sampleBegan = now
		p.ownBegan = time.Now()
		p.ages = p.ages[:0]
	}
	if arrival, isNew := lastArrival(tasks); isNew && !isCut {
		p.ages = append(p.ages, now.Sub(arrival))
	}
	p.sampled++
	if p.sampled < p.sampleSize {
		return
	}
	gap := now.Sub(p.sampleBegan) / time.Duration(p.sampled-1)
	p.sampled = 0
	haveClocksMoved := gap > 0 && time.Since(p.ownBegan) > 0 // in a test, either can stand still
	if haveClocksMoved && len(p.ages) >= leastAges && gap <= p.longest/2 {
		slices.Sort(p.ages)
		p.usualAge = p.ages[len(p.ages)/4]
		p.length = min(max(4*gap, p.usualAge, p.longest/4), p.longest) // ages that scatter blur a short pause
	}
}

// lastArrival is the latest [task.arrival] that is known.
func lastArrival(tasks []*task) (last time.Time, isNew bool) {
	for _, t := range tasks {
		if at, isKnown := t.arrival(); isKnown && at.After(last) {
			last, isNew = at, true
		}
	}
	return last, isNew
}

// judge has steps 2 to 4.
func (p *pace) judge() {
	verdict := p.review.verdict(p.length, p.usualAge)
	p.review = nil
	p.verdicts++
	isLongest := p.length == p.longest
	switch {
	case verdict != inVain:
		p.hasPaid = verdict == paid
		p.length = min(2*p.length, p.longest)
		if p.hasPaid && isLongest {
			p.misses = 0
			p.sampleSize = leastSample
		}
	case p.sampleSize == leastSample && isLongest && p.misses == 0:
		p.misses++
	default:
		p.sampleSize = min(2*p.sampleSize, mostSample)
		p.restart()
	}
	if p.usualAge > p.longest/4 && p.verdicts >= ageLifetime {
		p.restart()
	}
}

func (r *pauseReview) add(tasks []*task, now time.Time) {
	if r.ended.IsZero() {
		r.ended = now
	}
	for _, t := range tasks {
		arrival, isNew := t.arrival()
		if isNew && arrival.After(r.lastArrival) && !arrival.After(r.ended) {
			r.lastArrival = arrival
		}
		if isNew && arrival.After(r.lastInPause) && arrival.Before(r.due) {
			r.lastInPause = arrival
		}
	}
}

// A pauseVerdict says whether jobs have kept coming during a pause.
type pauseVerdict uint8

const (
	inVain pauseVerdict = iota
	unproven
	paid
)

func (r *pauseReview) verdict(length, usualAge time.Duration) pauseVerdict {
	hasClockMoved := r.ended.Sub(r.began) >= length/2
	switch {
	case !hasClockMoved || r.ended.Sub(r.lastArrival) > usualAge+length/2:
		return inVain
	case r.due.Sub(r.lastInPause) > usualAge+length/2:
		return unproven
	}
	return paid
}

// arrival returns when the job became due. That is known only for its first claim.
func (t *task) arrival() (at time.Time, isNew bool) {
	if t.NotBefore.After(t.RecordedAt) {
		return t.NotBefore, t.Epoch == 1
	}
	return t.RecordedAt, t.Epoch == 1
}

// completions lets the jobs of an [intake] share the commits of their completions, as the pauses between claims do for
// claimed jobs: see gather.go. It is safe for concurrent use.
//
// After a streak of completions that follow each other closely, the next ones wait for the end of a round. Rounds go on
// while completions still come in their second half. Otherwise the load is over, or the senders wait for these
// completions. So the next streak must be twice as long.
type completions struct {
	length time.Duration // of a round

	mu          sync.Mutex
	round       chan struct{} // is closed at its end; nil between rounds
	roundBegan  time.Time
	last        time.Time // of the latest completion
	streak      int
	streakBegan time.Time
	needed      int  // the streak that begins a round
	hasPaid     bool // completions have come in the second half of the last round
}

func newCompletions(length time.Duration) completions {
	return completions{length: length, needed: leastSample}
}

// await returns when a completion is to be stored.
func (c *completions) await(stopping <-chan struct{}) {
	if round := c.join(); round != nil {
		select {
		case <-round:
		case <-stopping:
		}
	}
}

// join returns a channel that is closed when the completion is to be stored, or nil for at once.
func (c *completions) join() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	gap := now.Sub(c.last)
	c.last = now
	if c.round != nil {
		return c.round
	}
	if c.streak == 0 || gap > c.length/2 {
		c.streak = 0
		c.streakBegan = now
	}
	c.streak++
	if c.streak < c.needed || !now.After(c.streakBegan) { // in a test, the clock can stand still
		return nil
	}
	c.round = make(chan struct{})
	c.roundBegan = now
	timer.AfterFunc(c.length, c.endRound)
	return c.round
}

// isStream reports whether jobs keep coming although their completions wait, so that no sender waits for them.
func (c *completions) isStream() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.hasPaid && time.Since(c.last) < c.length
}

func (c *completions) endRound() {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.round)
	c.round = nil
	c.hasPaid = c.last.Sub(c.roundBegan) > c.length/2
	if c.hasPaid {
		c.needed = leastSample
		return
	}
	c.streak = 0
	c.needed = min(2*c.needed, mostSample)
}
