package occurrence

import (
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobhost"
)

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
