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

// A transaction costs the database about as much as ten jobs in it do, so a busy worker batches its requests. It works
// in rounds: it claims jobs, pauses, and stores the completions of the jobs that have succeeded during the pause. The
// jobs of a round then share two transactions, instead of needing two each. An idle worker doesn't pause, and stores
// each completion at once.
//
//   - The [pace] decides whether the worker pauses after a claim, and for how long.
//   - The [claimBatcher] delays storing the completions of claimed jobs until the pause ends.
//   - The [intakeBatcher] batches the completions of jobs that were leased when they were enqueued. These jobs have no
//     claims, and so no pauses.
//
// # Invariants
//
//   - The completions of claimed jobs wait only during a pause, and are stored before the next claim. So those jobs
//     hold no concurrency slot that the next claim needs.
//   - Only the completion of a successful job waits. Any other outcome is stored at once. So is the outcome of a
//     workflow, of a job with an order key, and of a job for which a crash would cost more than a rerun.
//   - There is no pause while more jobs can be claimed. A pause ends early when a job frees something that due jobs
//     wait for: a slot in the concurrency limit of a job kind or in a named limit, or an order key. It also ends when a
//     rate limit lets a job start, when the store says that others wait for a due job, and when the worker stops.
//   - The worker learns of remaining jobs and full limits from the store's [jobhost.Report] on each claim. Without that
//     report, it does not pause.

// A claimBatcher delays storing job completions while the worker pauses between two claims, so that the completions
// share a commit. It is safe for concurrent use.
type claimBatcher struct {
	mu    sync.Mutex
	pause *pause                 // the worker's current pause between two claims, or nil
	freed map[jobhost.Limit]bool // the concurrency limits and order keys that jobs have freed since the last claim
}

// A pause is the time that a busy worker waits between two claims, so that it can claim and complete jobs in batches.
type pause struct {
	holdsCompletions bool                   // job completions are not stored until the pause ends
	full             map[jobhost.Limit]bool // the concurrency limits and order keys that keep due jobs waiting
	// slotFreed ends the pause early. It gets a value when a finished job frees an order key or a concurrency slot that
	// due jobs wait for.
	slotFreed chan struct{}
	ended     chan struct{} // closed when the pause ends, so delayed completions can be stored
	stored    chan struct{} // closed when all completions that the pause delayed are stored

	unstored int // how many job completions that this pause has delayed are not stored yet; guarded by claimBatcher.mu
}

// beforeClaim forgets which concurrency limits and order keys finished jobs have freed, because the coming claim reads
// their current state.
func (b *claimBatcher) beforeClaim() {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.freed)
}

// planPause decides whether the worker waits after a claim so that the next one gets a larger batch, and begins that
// pause. took is how long the claim lasted. The pause is nil if the worker should claim again at once.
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
	return r.batcher.begin(report.Full, r.pace.hasPaid), length
}

// hasFullKind reports whether a concurrency or rate limit may have kept the claim from leasing more jobs. It looks in
// the claim's report for a full limit of a claimed job's kind. Limits that several kinds share count too.
func hasFullKind(tasks []*task, report *jobhost.Report) bool {
	for _, t := range tasks {
		if report.Full[t.kindLimit()] || (t.hasNamedLimits() && report.Full[jobhost.NamedLimits]) {
			return true
		}
	}
	return false
}

// begin starts the worker's pause between two claims, and returns that pause. It returns nil instead if a blocked job
// may be able to start now, so the worker should claim again at once. full holds the limits and order keys that block
// due jobs. begin checks whether a finished job has freed one of them since the last claim began.
func (b *claimBatcher) begin(full map[jobhost.Limit]bool, holdsCompletions bool) *pause {
	b.mu.Lock()
	defer b.mu.Unlock()
	for limit := range full {
		if b.freed[limit] {
			return nil
		}
	}
	b.pause = &pause{holdsCompletions: holdsCompletions, full: full, slotFreed: make(chan struct{}, 1), ended: make(chan struct{}), stored: make(chan struct{})}
	return b.pause
}

// awaitPause sleeps until the worker's pause between two claims is over, and then waits until the job completions that
// the pause has delayed are stored. That second wait lasts at most as long as the longest pause, so that a slow commit
// doesn't hold up the next claim.
func (r *run) awaitPause(ctx context.Context, p *pause, length time.Duration, hurry <-chan struct{}) {
	due, stopTimer := timer.Start(length)
	defer stopTimer()
	select {
	case <-due:
		if length == r.pace.length {
			r.pace.afterWholePause()
		}
	case <-p.slotFreed:
	case <-hurry:
	case <-ctx.Done():
	}
	r.batcher.end()
	overdue, stopTimer := timer.Start(r.pace.maxLength)
	defer stopTimer()
	select {
	case <-p.stored:
	case <-overdue:
	case <-ctx.Done():
	}
}

// end ends the worker's pause between two claims, which lets the delayed job completions go to the store.
func (b *claimBatcher) end() {
	b.mu.Lock()
	defer b.mu.Unlock()
	close(b.pause.ended)
	if b.pause.unstored == 0 {
		close(b.pause.stored)
	}
	b.pause = nil
}

// settleBatched stores the outcome of a job attempt with [task.settle]. In a busy worker, a successful job may first
// wait for other jobs to succeed, so that their completions share a commit.
func (t *task) settleBatched(out outcome) error {
	var joined *pause
	switch {
	case !t.canWait(out):
	case t.isFromIntake:
		t.intake.batcher.await(t.stopping)
	default:
		joined = t.batcher.join(t)
	}
	defer t.batcher.afterSettle(t, joined)
	if joined != nil {
		<-joined.ended
	}
	return t.settle(out)
}

// canWait reports whether the worker may delay storing a job's outcome, so that several jobs share a commit. Only a
// success may be delayed. Workflows and jobs with an order key never wait. Nor does a job for which a crash would do
// more harm than a rerun, such as one in its last attempt.
func (t *task) canWait(out outcome) bool {
	isCompletion := out.err == nil && t.jobState.get() == jobLeased
	return isCompletion && !t.isFragile && t.OrderKey == "" && !jobstep.IsFlow(t.Trigger)
}

// join adds a job's completion to the batch that is stored when the worker's pause between claims ends. It returns that
// pause, or nil if the completion must be stored at once. Completions wait only in a pause with holdsCompletions set. A
// job's completion doesn't wait either if other due jobs need the job's slot in a concurrency limit.
func (b *claimBatcher) join(t *task) *pause {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pause == nil || !b.pause.holdsCompletions || b.pause.full[t.kindLimit()] || (t.hasNamedLimits() && b.pause.full[jobhost.NamedLimits]) {
		return nil
	}
	b.pause.unstored++
	return b.pause
}

// afterSettle records that a finished job has freed its concurrency slots and its order key. Call it after storing each
// job's outcome. joined is the result of [claimBatcher.join]: the pause between claims that delayed the outcome, or
// nil.
func (b *claimBatcher) afterSettle(t *task, joined *pause) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if joined != nil {
		joined.unstored--
		if joined.unstored == 0 {
			close(joined.stored)
		}
	}
	b.markFreed(t.kindLimit())
	if t.hasNamedLimits() {
		b.markFreed(jobhost.NamedLimits)
	}
	if t.OrderKey != "" {
		b.markFreed(jobhost.Limit{Scope: t.Scope, OrderKey: t.OrderKey})
	}
}

// markFreed records that a finished job has freed an order key, or a slot in a concurrency limit. If due jobs wait for
// that, markFreed ends the worker's pause between two claims early. The caller holds b.mu.
func (b *claimBatcher) markFreed(limit jobhost.Limit) {
	if b.freed == nil {
		b.freed = map[jobhost.Limit]bool{}
	}
	b.freed[limit] = true
	if b.pause != nil && b.pause.full[limit] {
		select {
		case b.pause.slotFreed <- struct{}{}:
		default:
		}
	}
}

func (t *task) kindLimit() jobhost.Limit { return jobhost.Limit{Scope: t.Scope, Trigger: t.Trigger} }

func (t *task) hasNamedLimits() bool { return len(t.options[t.Trigger].Limits) > 0 }

const (
	// maxPause is the longest time that a busy worker waits between two claims to batch jobs. With the transactions
	// that claim and complete the jobs, one cycle takes about 50 ms.
	maxPause = 42 * time.Millisecond

	// minSample is the fewest claims, or job completions, that a worker times before it tries to batch jobs.
	minSample = 32
	// maxSample is the most claims, or job completions, that a worker times before it tries to batch jobs. The worker
	// starts with minSample, and doubles the count after each failed try.
	maxSample = 1_024
	// minAges is how many measurements a worker needs to estimate its claim latency, the time from when a job is due
	// until it is claimed.
	minAges = 8

	// ageLifetime limits for how long a worker trusts a high measurement of its claim latency, the time from when a job
	// is due until it is claimed. The worker measures again after this many pauses between claims.
	ageLifetime = 64
)

// A pace decides how long a worker pauses after a claim, so that the next claim gets several jobs. It can be removed if
// a claim ever costs the database no more than its jobs do.
//
// A pause pays off only if jobs keep arriving during it. If the code that enqueues jobs waits for the worker, as in a
// chain of jobs, a pause only slows that code down. Both sorts of load look alike until the worker pauses. So the
// worker tries a pause, and checks which jobs have arrived.
//
// # Steps
//
//  1. Without pausing, the worker measures the timing of a number of claims, called the sample. If those claims have
//     followed each other closely, it tries a pause that is a few times their average gap.
//  2. The claims after a pause get the jobs that were enqueued during it. If a job has arrived in its second half, the
//     pause has paid off, and the next one is twice as long, up to the maximum.
//  3. Otherwise the pause was useless, and the worker goes back to step 1 with a sample that is twice as large, so that
//     a chain of jobs is rarely held up. Once pauses of the maximum length have paid off, going back takes two useless
//     pauses in a row, since one can be chance.
//  4. A job that arrives just after the pause proves nothing. Another worker may have taken the earlier jobs, or the
//     producer may have waited for a completion. So the pauses go on, but they delay completions only after a pause
//     that has paid off. A producer that waits for completions then enqueues early in the pause, which leads to step 3.
//  5. A claim that had to wait long for jobs shows that the load is over, and also leads to step 1.
//
// A job becomes visible only when its transaction commits, which can be long after its RecordedAt. So step 1 also
// measures how old a job usually is when it is claimed, and step 2 allows for that age. If the age is high and
// transactions then get faster, every pause seems to pay off. So the worker measures a high age again from time to
// time.
//
// Only the goroutine that claims uses a pace. Its times are by the store's clock, except for ownBegan.
type pace struct {
	maxLength time.Duration
	length    time.Duration // how long the next pause between claims lasts; 0 while the worker only times its claims
	// hasPaid says that the worker's last pause between claims was useful for batching, because jobs kept arriving
	// during it. If it is true, the next pause also collects job completions into a batch.
	hasPaid bool

	sampleSize  int       // how many claims the worker must time before it tries pausing between claims
	sampled     int       // how many claims the worker has timed so far, towards sampleSize
	sampleBegan time.Time // when the worker began to time its claims, by the store's clock
	ownBegan    time.Time // when the worker began to time its claims, by this process's clock
	// ages are samples of claim latency, the time from when a job is due until it is claimed. Each claim adds the
	// latency of its newest job. A claim that may not have leased all due jobs adds none.
	ages []time.Duration
	// usualAge is the typical time from when a job is due until it is claimed: the lower quartile of the measurements
	// in ages.
	usualAge time.Duration

	lastClaim time.Time
	// review holds the arrival times of jobs during the worker's last pause between claims. The worker uses them to
	// decide whether to keep pausing, and then sets review to nil. A pause that ended early gets no review.
	review *pauseReview
	// misses counts the useless pauses between claims in a row, at the maximum pause length. A pause is useless for
	// batching if no job arrives in its second half.
	misses   int
	verdicts int // how many pauses between claims were evaluated since the worker began pausing
}

// A pauseReview records when jobs became due during one of a worker's pauses between claims. A pause is useful for
// batching only if jobs keep arriving until its end.
type pauseReview struct {
	// began and ended are the times of the two job claims between which the worker paused.
	began, ended time.Time
	// due is when the worker's pause between two claims was planned to end: began plus the pause's length.
	due time.Time
	// lastArrival is the last time that a job became due before the worker resumed claiming after its pause.
	lastArrival time.Time
	// lastInPause is the due time of the newest job that became due before the planned end of the worker's pause.
	lastInPause time.Time
}

// newPace returns the controller of a worker's pauses between claims. A pause lasts at most a tenth of the lease, so
// that no job needs a lease renewal because of a pause.
func newPace(lease time.Duration) pace {
	return pace{maxLength: min(maxPause, lease/10), sampleSize: minSample}
}

// afterClaim records the timing of a claim that has returned jobs, and returns how long the worker should pause before
// its next claim. took is how long the claim lasted. isCut says that the claim may have left due jobs behind.
func (p *pace) afterClaim(tasks []*task, report *jobhost.Report, took time.Duration, isCut bool) time.Duration {
	switch {
	case took > 2*p.maxLength:
		p.restart()
	case p.length == 0:
		p.sample(tasks, report.Now, isCut)
	case p.review != nil:
		p.review.add(tasks, report.Now)
		// Decide whether the pause between claims has helped to batch jobs, but only once the queue has no due jobs
		// left. Before that, the worker may not have seen the jobs that arrived late in the pause.
		if !isCut {
			p.judge()
		}
	}
	p.lastClaim = report.Now
	return p.length
}

// afterWholePause is called when a worker's pause between claims has run to its end. It starts recording when jobs
// arrived during that pause, which decides the length of the next one. A pause that ended early is not evaluated.
func (p *pace) afterWholePause() {
	if p.review == nil {
		p.review = &pauseReview{began: p.lastClaim, due: p.lastClaim.Add(p.length)}
	}
}

// restart makes the worker stop pausing between claims, and measure again how closely its claims follow each other.
func (p *pace) restart() {
	*p = pace{maxLength: p.maxLength, sampleSize: p.sampleSize}
}

// sample measures how closely the worker's claims follow each other, to decide whether to start pausing between claims.
// It records one claim. After sampleSize claims with a short average gap, it sets the length of the first pause.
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
	// Check that time has passed on both the store's clock and this process's clock. A test can freeze either, and the
	// measured time between claims would then be meaningless.
	haveClocksMoved := gap > 0 && time.Since(p.ownBegan) > 0
	if haveClocksMoved && len(p.ages) >= minAges && gap <= p.maxLength/2 {
		slices.Sort(p.ages)
		p.usualAge = p.ages[len(p.ages)/4]
		// Choose the length of the worker's first pause between claims. It is at least usualAge, the typical claim
		// latency, up to the maximum length. In a shorter pause, jitter in that latency would hide whether jobs keep
		// arriving.
		p.length = min(max(4*gap, p.usualAge, p.maxLength/4), p.maxLength)
	}
}

// lastArrival returns the latest time at which one of the jobs became due. It counts only jobs that are claimed for the
// first time, and isNew is false if there is none.
func lastArrival(tasks []*task) (last time.Time, isNew bool) {
	for _, t := range tasks {
		if at, isKnown := t.arrival(); isKnown && at.After(last) {
			last, isNew = at, true
		}
	}
	return last, isNew
}

// judge sets the length of the worker's next pause between claims. If jobs kept arriving during the last pause, the
// length doubles, up to the maximum. Otherwise the worker stops pausing, and measures its load again.
//
// A worker that has reached the maximum length may tolerate one pause without arrivals: see steps 2 to 4 of [pace].
func (p *pace) judge() {
	verdict := p.review.verdict(p.length, p.usualAge)
	p.review = nil
	p.verdicts++
	isLongest := p.length == p.maxLength
	switch {
	case verdict != inVain:
		p.hasPaid = verdict == paid
		p.length = min(2*p.length, p.maxLength)
		if p.hasPaid && isLongest {
			p.misses = 0
			p.sampleSize = minSample
		}
	case p.sampleSize == minSample && isLongest && p.misses == 0:
		p.misses++
	default:
		p.sampleSize = min(2*p.sampleSize, maxSample)
		p.restart()
	}
	if p.usualAge > p.maxLength/4 && p.verdicts >= ageLifetime {
		p.restart()
	}
}

// add records when newly claimed jobs became due, to find out whether jobs kept arriving while the worker paused
// between claims. Call it for each claim after the pause, until no due jobs are left.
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

// A pauseVerdict says whether jobs kept arriving while a worker paused between two claims, and so whether pausing helps
// to batch jobs.
type pauseVerdict uint8

const (
	// inVain means that pausing between claims did not help to batch jobs: no job arrived late in the pause, nor just
	// after it.
	inVain pauseVerdict = iota
	// unproven means that it is unknown whether pausing between claims helps to batch jobs. No job arrived in the
	// second half of the pause, but one arrived just after it.
	unproven
	// paid means that pausing between claims helped to batch jobs: they still arrived in the second half of the pause.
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

// arrival returns when the job became due. isNew reports whether this is the job's first claim. If it is not, ignore
// the time.
func (t *task) arrival() (at time.Time, isNew bool) {
	if t.NotBefore.After(t.RecordedAt) {
		return t.NotBefore, t.Epoch == 1
	}
	return t.RecordedAt, t.Epoch == 1
}

// An intakeBatcher groups job completions so that they share a commit. It handles the jobs that were leased to the
// worker as they were enqueued, without a claim. A [claimBatcher] handles the claimed jobs. An intakeBatcher is safe
// for concurrent use.
//
// Batching starts after a streak of completions that follow each other closely. Each batch, called a round, collects
// completions until a timer fires. Batching goes on as long as completions still arrive in the second half of a round.
// If none does, the load is over, or the code that enqueues the jobs is waiting for these completions. Batching then
// stops, and it takes a streak that is twice as long to start it again.
type intakeBatcher struct {
	length time.Duration // how long each batch collects job completions

	mu          sync.Mutex
	round       chan struct{} // closed when the current batch of completions can be stored; nil if none is open
	roundBegan  time.Time
	last        time.Time // when the latest job completion arrived
	streak      int       // how many job completions have followed each other closely
	streakBegan time.Time
	needed      int // how many job completions must follow each other closely before batching begins
	// hasPaid says that batching job completions is worth continuing. It is true if the last batch still got a
	// completion in the second half of its collection period.
	hasPaid bool
}

func newIntakeBatcher(length time.Duration) intakeBatcher {
	return intakeBatcher{length: length, needed: minSample}
}

// await delays a job's completion until the current batch of completions is due to be stored, or the worker stops. If
// completions are not being batched, it returns at once.
func (b *intakeBatcher) await(stopping <-chan struct{}) {
	if round := b.join(); round != nil {
		select {
		case <-round:
		case <-stopping:
		}
	}
}

// join adds a job's completion to the open batch of completions, which will share a commit. It returns a channel that
// is closed when the batch can be stored. If no batch is open, join opens one only after many completions in quick
// succession. Until then it returns nil, and the caller stores the completion at once.
func (b *intakeBatcher) join() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	gap := now.Sub(b.last)
	b.last = now
	if b.round != nil {
		return b.round
	}
	if b.streak == 0 || gap > b.length/2 {
		b.streak = 0
		b.streakBegan = now
	}
	b.streak++
	// Store this job completion at once, unless enough completions have arrived in quick succession to start a batch. A
	// clock that a test has frozen must not start a batch, although all completions then seem simultaneous.
	if b.streak < b.needed || !now.After(b.streakBegan) {
		return nil
	}
	b.round = make(chan struct{})
	b.roundBegan = now
	timer.AfterFunc(b.length, b.endRound)
	return b.round
}

// isStream reports whether jobs keep arriving although the worker delays their completions for batching. That shows
// that the code which enqueues the jobs doesn't wait for them to complete.
func (b *intakeBatcher) isStream() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.hasPaid && time.Since(b.last) < b.length
}

// endRound lets the current batch of job completions go to the store. Batching goes on only if completions still
// arrived in the second half of the batch's period.
func (b *intakeBatcher) endRound() {
	b.mu.Lock()
	defer b.mu.Unlock()
	close(b.round)
	b.round = nil
	b.hasPaid = b.last.Sub(b.roundBegan) > b.length/2
	if b.hasPaid {
		b.needed = minSample
		return
	}
	b.streak = 0
	b.needed = min(2*b.needed, maxSample)
}
