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
// in rounds: it claims, pauses, and stores the completions that have piled up during the pause. The jobs of a round
// then share two transactions, instead of needing two each. An idle worker doesn't pause, and stores each completion at
// once.
//
//   - The [pace] decides whether the worker pauses, and for how long.
//   - The [claimBatcher] holds the completions of claimed jobs back until the pause ends.
//   - The [intakeBatcher] batches the completions of jobs that were leased when they were enqueued. These jobs have no
//     claims, and so no pauses.
//
// # Invariants
//
//   - The completions of claimed jobs wait only during a pause, and are stored before the next claim. So they hold no
//     slot that this claim needs.
//   - Only a plain completion waits. Any other outcome is stored at once, and so is that of a flow, of a job with an
//     order key, and of a job that the store reports as fragile.
//   - There is no pause while more jobs can be claimed. A pause ends early when a job frees a slot of a full kind or
//     named limit, or an order key that another job needs. It also ends when a rate limit lets a job start, when the
//     store says that others wait for a job, and when the worker stops.
//   - Without a [jobhost.Report] the worker can't know these things, and does not pause.

// A claimBatcher holds the completions of claimed jobs back while the worker pauses between two claims, so that they
// share a commit. It is safe for concurrent use.
type claimBatcher struct {
	mu    sync.Mutex
	pause *pause                 // the current pause, or nil
	freed map[jobhost.Limit]bool // the limits that jobs have freed since the last claim began
}

// A pause is the time between two claims of a busy worker.
type pause struct {
	holdsCompletions bool                   // completions wait until the pause ends
	full             map[jobhost.Limit]bool // the limits that the last claim has found full
	slotFreed        chan struct{}          // gets a value when a job frees one of the full limits
	ended            chan struct{}          // is closed when the pause ends, and the waiting completions can be sent
	stored           chan struct{}          // is closed when all of those completions are stored

	unstored int // completions that have joined the pause and are not stored yet; guarded by claimBatcher.mu
}

// beforeClaim forgets which limits were freed, because the coming claim sees their current state.
func (b *claimBatcher) beforeClaim() {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.freed)
}

// planPause decides whether the worker pauses after a claim, and begins that pause. took is how long the claim lasted.
// The pause is nil if the worker should claim again at once.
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

// hasFullKind reports whether a claimed job belongs to a kind or a named limit that the claim has found full.
func hasFullKind(tasks []*task, report *jobhost.Report) bool {
	for _, t := range tasks {
		if report.Full[t.kindLimit()] || (t.hasNamedLimits() && report.Full[jobhost.NamedLimits]) {
			return true
		}
	}
	return false
}

// begin starts a pause. It returns nil instead if one of the full limits has been freed since the claim began, because
// another job may be claimable now.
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

// awaitPause sleeps until a pause is over, and then waits for its completions to be stored. That second wait lasts at
// most as long as the longest pause, so that a slow commit doesn't hold up the next claim.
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

// end ends the current pause, which sends its waiting completions to the store.
func (b *claimBatcher) end() {
	b.mu.Lock()
	defer b.mu.Unlock()
	close(b.pause.ended)
	if b.pause.unstored == 0 {
		close(b.pause.stored)
	}
	b.pause = nil
}

// settleBatched stores the task's outcome with [task.settle]. In a busy worker, a plain completion first waits for
// other completions, so that they share a commit.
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

// canWait reports whether an outcome is a plain completion, which may wait for a batch.
func (t *task) canWait(out outcome) bool {
	isCompletion := out.err == nil && t.jobState.get() == jobLeased
	return isCompletion && !t.isFragile && t.OrderKey == "" && !jobstep.IsFlow(t.Trigger)
}

// join adds a task's completion to the current pause, and returns that pause. It returns nil if the completion must be
// stored at once: no pause holds completions, or other jobs wait for the task's limit.
func (b *claimBatcher) join(t *task) *pause {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pause == nil || !b.pause.holdsCompletions || b.pause.full[t.kindLimit()] || (t.hasNamedLimits() && b.pause.full[jobhost.NamedLimits]) {
		return nil
	}
	b.pause.unstored++
	return b.pause
}

// afterSettle records that a task's outcome is stored, which frees the job's limits and its order key. Call it for each
// outcome. joined is the result of [claimBatcher.join], or nil.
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

// markFreed records that a limit has a free slot, and cuts the current pause short if that limit was full. The caller
// holds b.mu.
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
	// maxPause is the longest pause between two claims. With the transactions around it, a round takes about 50 ms.
	maxPause = 42 * time.Millisecond

	minSample = 32    // how many claims must follow each other closely before a worker tries a pause
	maxSample = 1_024 // what that number can grow to after pauses that have gained nothing
	minAges   = 8     // how many job ages a sample needs for an estimate of the usual age

	ageLifetime = 64 // the number of pauses after which a high usual age is measured again
)

// A pace decides how long a worker pauses after a claim, so that the next claim gets several jobs. It can be removed if
// a claim ever costs the database no more than its jobs do.
//
// A pause pays off only if jobs keep arriving during it. If the senders wait for the worker, as in a chain of jobs, it
// only slows them down. Both sorts of load look alike until the worker pauses. So it tries a pause, and checks what has
// arrived.
//
// # Steps
//
//  1. Without pausing, the worker samples a number of claims. If they have followed each other closely, it tries a
//     pause that is a few times their average gap.
//  2. The claims after a pause get the jobs that were enqueued during it. If a job has arrived in its second half, the
//     pause has paid off, and the next one is twice as long, up to the maximum.
//  3. Otherwise the pause was in vain, and the worker goes back to step 1 with a sample that is twice as large, so that
//     a chain is rarely held up. Once pauses of the maximum length have paid off, that takes two misses in a row, since
//     one can be chance.
//  4. A job that arrives just after the pause proves nothing. Another worker may have taken the earlier jobs, or the
//     sender may have waited for a completion. So the pauses go on, but they hold completions only after a pause that
//     has paid off. A sender that waits then sends early in the pause, which leads to step 3.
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
	length    time.Duration // the length of the next pause; 0 while the worker samples
	hasPaid   bool          // jobs kept arriving during the last pause, so the next one may hold completions

	sampleSize  int             // how many claims the sample needs
	sampled     int             // how many claims the sample has so far
	sampleBegan time.Time       // when the sample began, by the store's clock
	ownBegan    time.Time       // when the sample began, by this process's clock
	ages        []time.Duration // the age of the youngest new job in each sampled claim that left no backlog
	usualAge    time.Duration   // the lower quartile of ages

	lastClaim time.Time
	review    *pauseReview // the arrivals during the last full pause; nil once that pause is judged
	misses    int          // how many pauses of the maximum length were in vain in a row
	verdicts  int          // how many pauses were judged since the sample
}

// A pauseReview records when jobs arrived during one pause, so that the [pace] can judge whether the pause paid off.
type pauseReview struct {
	began, ended time.Time // the times of the claims before and after the pause
	due          time.Time // the earliest time at which the pause can have ended
	lastArrival  time.Time // the latest arrival of a job up to ended
	lastInPause  time.Time // the latest arrival of a job before due
}

// newPace returns a pace whose pauses stay far below the lease, so that no job needs a renewal because of a pause.
func newPace(lease time.Duration) pace {
	return pace{maxLength: min(maxPause, lease/10), sampleSize: minSample}
}

// afterClaim updates the pace with a claim that has returned jobs, and returns how long to pause now. took is how long
// the claim lasted. isCut says that it may have left due jobs behind.
func (p *pace) afterClaim(tasks []*task, report *jobhost.Report, took time.Duration, isCut bool) time.Duration {
	switch {
	case took > 2*p.maxLength:
		p.restart()
	case p.length == 0:
		p.sample(tasks, report.Now, isCut)
	case p.review != nil:
		p.review.add(tasks, report.Now)
		if !isCut { // otherwise the latest arrivals are still in the queue
			p.judge()
		}
	}
	p.lastClaim = report.Now
	return p.length
}

// afterWholePause starts the review of a pause that has run to its end. A pause that was cut short is not judged.
func (p *pace) afterWholePause() {
	if p.review == nil {
		p.review = &pauseReview{began: p.lastClaim, due: p.lastClaim.Add(p.length)}
	}
}

// restart stops pausing, and begins a new sample.
func (p *pace) restart() {
	*p = pace{maxLength: p.maxLength, sampleSize: p.sampleSize}
}

// sample adds a claim to the sample. If that completes the sample, and its claims have followed each other closely, it
// sets the length of the first pause.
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
	haveClocksMoved := gap > 0 && time.Since(p.ownBegan) > 0 // in a test, either clock can stand still
	if haveClocksMoved && len(p.ages) >= minAges && gap <= p.maxLength/2 {
		slices.Sort(p.ages)
		p.usualAge = p.ages[len(p.ages)/4]
		// The pause must be at least the usual age, or the scatter of the ages would hide its effect.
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

// judge ends the review of a pause. It doubles the next pause if jobs kept arriving, and otherwise goes back to
// sampling: see steps 2 to 4 of [pace].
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

// add records the arrival times of the jobs that a claim after the pause has returned.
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
	inVain   pauseVerdict = iota // no job arrived in the second half of the pause, or just after it
	unproven                     // a job arrived just after the pause, but none in its second half
	paid                         // a job arrived in the second half of the pause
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

// arrival returns when the task's job became due. That time is valid only at the job's first claim, which isNew
// reports.
func (t *task) arrival() (at time.Time, isNew bool) {
	if t.NotBefore.After(t.RecordedAt) {
		return t.NotBefore, t.Epoch == 1
	}
	return t.RecordedAt, t.Epoch == 1
}

// An intakeBatcher lets the jobs of an [intake] share the commits of their completions, as a [claimBatcher] does for
// claimed jobs. It has a timer of its own, because no claim marks the end of a round. It is safe for concurrent use.
//
// After a streak of completions that follow each other closely, the next ones wait for the end of a round. Rounds go on
// as long as completions still arrive in their second half. Otherwise the load is over, or the senders are waiting for
// these completions. Batching then stops, and only a streak that is twice as long starts it again.
type intakeBatcher struct {
	length time.Duration // how long a round lasts

	mu          sync.Mutex
	round       chan struct{} // is closed when the current round ends; nil between rounds
	roundBegan  time.Time
	last        time.Time // when the latest completion arrived
	streak      int       // how many completions have followed each other closely
	streakBegan time.Time
	needed      int  // how long the streak must be to begin a round
	hasPaid     bool // completions arrived in the second half of the last round
}

func newIntakeBatcher(length time.Duration) intakeBatcher {
	return intakeBatcher{length: length, needed: minSample}
}

// await blocks a completion until the current round ends or the worker stops. Without a round, it returns at once.
func (b *intakeBatcher) await(stopping <-chan struct{}) {
	if round := b.join(); round != nil {
		select {
		case <-round:
		case <-stopping:
		}
	}
}

// join counts a completion, and begins a round if the streak is long enough. It returns a channel that is closed at the
// end of the round, or nil if the completion should be stored at once.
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
	if b.streak < b.needed || !now.After(b.streakBegan) { // in a test, the clock can stand still
		return nil
	}
	b.round = make(chan struct{})
	b.roundBegan = now
	timer.AfterFunc(b.length, b.endRound)
	return b.round
}

// isStream reports whether jobs keep arriving although their completions are held back. That shows that the senders
// don't wait for their jobs.
func (b *intakeBatcher) isStream() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.hasPaid && time.Since(b.last) < b.length
}

// endRound releases the completions of the current round, and decides whether batching goes on.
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
