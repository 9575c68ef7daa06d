package occurrence

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

// A running handler takes one of the worker's places. The jobs of one kind can take all of them, and hang. So a worker with the default
// concurrency has a few extra places for its other kinds. A kind is a trigger in all queues: flows and compensations are kinds too.
//
// A worker with a chosen concurrency never exceeds it. Above the default, it keeps a few spare places from each kind
// that has no limit. Once such a kind holds all the others, the ordinary places count as taken, and the spare ones are
// the extra places.
//
// # Steps
//
//  1. When all ordinary places have been taken for [crowdedAfter], and half of them by the same jobs, the worker is crowded. A place that
//     is filled again at once counts as taken: jobs that hang time out one after another, and the next ones of their kind follow.
//  2. It then claims one job at a time for the kinds that hold no place, while an extra place is free. It looks again when a task
//     has ended, and otherwise after pauses that grow up to [longestExtraPause].
//  3. If it has no extra place to give, and such a kind has a job that could start, it warns instead.
//  4. An ordinary claim that leaves a place free ends all that. Jobs keep their extra places until they end, and don't count against
//     the ordinary ones.
//
// # Invariants
//
//   - A kind has at most one extra place. So it takes as many further kinds that hang as there are extra places to stop a worker.
//   - A claim for an extra place does not wait, so it never has to be cancelled, which could lose its lease. The worker waits between
//     these claims, where it sees at once that an ordinary place is free.
//   - That claim differs from the others only in Triggers, Max and Wait. So the store still learns all definitions and limits.
const (
	extraPlaces   = 8
	crowdedAfter  = 2 * time.Second
	longestRefill = time.Second // a claim that takes longer has waited for a job

	firstExtraPause   = 125 * time.Millisecond
	longestExtraPause = time.Second // at most jobhost.AskAgain, for a job that must run alone

	crowdedWarningPause = 10 * time.Minute
)

// A place is where a task counts while its handler runs.
type place uint8

const (
	ordinaryPlace place = iota
	extraPlace
)

// The shares count the places that the tasks of a run hold. run.mu guards them.
type shares struct {
	ordinary int // the worker's concurrency
	most     int // of ordinary and extra places together
	extra    int
	spare    int

	taken  [extraPlace + 1]int
	heldBy map[string]int // the ordinary places of each kind that has no limit; nil without spare places
}

// newShares is for a worker's claim, and the concurrency in its options.
func newShares(claim ClaimOccurrences, concurrency int) shares {
	if concurrency == 0 {
		return shares{ordinary: DefaultConcurrency, most: DefaultConcurrency + extraPlaces, extra: extraPlaces}
	}
	s := shares{ordinary: concurrency, most: concurrency}
	spare := min(extraPlaces, len(claim.Triggers)-1, concurrency-DefaultConcurrency)
	for kind, d := range claim.Definitions {
		if spare > 0 && cmp.Or(d.LiveLeases, Unlimited) == Unlimited {
			if s.heldBy == nil {
				s.heldBy, s.spare, s.extra = map[string]int{}, spare, spare
			}
			s.heldBy[kind] = 0
		}
	}
	return s
}

// add counts a task that takes its place, or with -1 one that leaves it.
func (s *shares) add(t *task, n int) {
	s.taken[t.place] += n
	if _, isCounted := s.heldBy[t.Trigger]; isCounted && t.place == ordinaryPlace {
		s.heldBy[t.Trigger] += n
	}
}

func (s *shares) freeInAll() int { return s.most - s.taken[ordinaryPlace] - s.taken[extraPlace] }

// freeOrdinary returns how many ordinary places can be filled with jobs of any kind.
func (s *shares) freeOrdinary() int {
	free := min(s.ordinary-s.taken[ordinaryPlace], s.freeInAll())
	for _, held := range s.heldBy {
		free = min(free, s.ordinary-s.spare-held)
	}
	return free
}

func (s *shares) hasExtraPlace() bool { return s.taken[extraPlace] < s.extra && s.freeInAll() > 0 }

// A crowding is the state of the steps above. Only the goroutine that claims uses it.
type crowding struct {
	isFull    bool      // the last ordinary claim has left no place free
	fullSince time.Time // since when all of them have
	takenAt   time.Time // that time, or when an extra place was last taken
	isCrowded bool      // a look since the last ordinary claim has found that
	lookedAt  time.Time
	nextLook  time.Time
	pause     time.Duration // after the next claim that finds nothing
	warnedAt  time.Time
}

// afterOrdinaryClaim is step 4. If it has taken the last ordinary place, step 1 counts from here.
func (c *crowding) afterOrdinaryClaim(hasFilled bool, began time.Time) {
	now := time.Now()
	staysFull := c.isFull && hasFilled && now.Sub(began) < longestRefill
	if !staysFull {
		c.fullSince = now
		c.takenAt = now
	}
	c.isFull = hasFilled
	c.isCrowded = false
	c.pause = firstExtraPause
	c.nextLook = c.fullSince.Add(crowdedAfter)
	if earliest := c.lookedAt.Add(firstExtraPause); earliest.After(c.nextLook) { // short jobs beside those that hang must not double the claims
		c.nextLook = earliest
	}
}

// afterIntake says that jobs of the [intake] have taken the last ordinary place while a claim waited.
func (c *crowding) afterIntake(at time.Time) {
	c.isFull = true
	c.fullSince = at
	c.takenAt = at
	c.nextLook = at.Add(crowdedAfter)
}

func (c *crowding) afterExtraClaim(hasFound bool) {
	if hasFound {
		c.takenAt = time.Now()
		c.nextLook = c.takenAt
		c.pause = firstExtraPause
		return
	}
	c.nextLook = time.Now().Add(c.pause)
	c.pause = min(2*c.pause, longestExtraPause)
}

// afterTask follows the end of a handler or of a task, either of which can let another job of its kind begin.
func (c *crowding) afterTask() {
	if c.isCrowded {
		c.nextLook = time.Now()
	}
}

// startLookTimer returns a channel that gets a value when it is time for [run.findShutOutKinds]. It is nil if no kind can be shut out.
func (r *run) startLookTimer() (due <-chan struct{}, stop func() bool) {
	if r.claim.Max > 0 || len(r.claim.Triggers) == 1 {
		return nil, func() bool { return false }
	}
	return timer.Start(time.Until(r.crowding.nextLook))
}

// findShutOutKinds returns the kinds for which the worker is to claim an extra place now, in the order of their names. It has step 3.
func (r *run) findShutOutKinds(ctx context.Context) []string {
	c := &r.crowding
	c.lookedAt = time.Now()
	c.nextLook = c.lookedAt.Add(crowdedAfter)
	held, hasExtraPlace := r.countPlaces()
	if held == nil {
		return nil
	}
	c.isCrowded = true
	shutOut := slices.DeleteFunc(slices.Clone(r.claim.Triggers), func(kind string) bool { return held[kind] > 0 })
	if len(shutOut) == 0 || hasExtraPlace {
		return shutOut
	}
	r.warnIfJobsWait(ctx, shutOut, held)
	return nil
}

// countPlaces returns how many places each kind holds, or nil unless all ordinary places are taken, and half of them by slow jobs.
func (r *run) countPlaces() (held map[string]int, hasExtraPlace bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	isStoreBehind := len(r.tasks) >= mostSettled+r.o.Concurrency
	if r.shares.freeOrdinary() > 0 || isStoreBehind {
		return nil, false
	}
	held = map[string]int{}
	slow := 0
	for t := range r.tasks {
		if t.state.get() != taskRunning {
			continue
		}
		held[t.Trigger]++
		if t.place == ordinaryPlace && time.Since(t.placedAt) >= crowdedAfter {
			slow++
		}
	}
	if 2*slow < r.o.Concurrency {
		return nil, false
	}
	return held, r.shares.hasExtraPlace()
}

// claimExtra is the claim of step 2.
func (r *run) claimExtra(ctx context.Context, kinds []string) (found bool, err error) {
	if !r.holdExtraPlace(1) {
		return false, nil
	}
	defer r.holdExtraPlace(-1)
	req := r.claim
	req.Triggers = kinds
	req.Max = 1
	req.Wait = 0
	claimed, _, err := r.claimTasks(ctx, req, extraPlace)
	startTasks(ctx, claimed)
	found = len(claimed) > 0
	r.crowding.afterExtraClaim(found)
	if errors.Is(err, runner.ErrBusy) { // a claim that can wait doesn't report that either
		return found, nil
	}
	return found, err
}

// holdExtraPlace keeps the [intake] from the place for which a claim is under way, and with -1 ends that. It reports
// false if the place is gone.
func (r *run) holdExtraPlace(n int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n > 0 && !r.shares.hasExtraPlace() {
		return false
	}
	r.shares.taken[extraPlace] += n
	return true
}

// warnIfJobsWait names the kind that holds most places. If the store can't tell whether jobs wait, as a remote one, it assumes so.
func (r *run) warnIfJobsWait(ctx context.Context, shutOut []string, held map[string]int) {
	c := &r.crowding
	hasWarned := !c.warnedAt.IsZero() && time.Since(c.warnedAt) < crowdedWarningPause
	if hasWarned || time.Since(c.takenAt) < crowdedAfter {
		return
	}
	looking, cancel := context.WithTimeout(ctx, crowdedAfter)
	defer cancel()
	mayWait, err := r.link.MayHaveJobs(looking, shutOut)
	if err != nil || !mayWait { // renewals report the errors of the database
		return
	}
	c.warnedAt = time.Now()
	kind := slices.MaxFunc(r.claim.Triggers, func(a, b string) int { return held[a] - held[b] })
	r.o.Logger.WarnContext(ctx, "worker: all places are taken, so jobs of other kinds can't start: limit this kind, or raise WorkerOptions.Concurrency",
		"trigger", kind, "places", held[kind])
}
