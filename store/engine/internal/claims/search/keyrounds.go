package search

import (
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A scan passes over a bounded number of full keys, so that they can't slow down a claim that has other work. Mostly it
// sees all keys, or enough with room. Otherwise three things ensure that no job is overlooked:
//
//   - The next scan of the process goes on where this one has ended. It also looks at the keys that were served last,
//     so those keep their pace meanwhile, and at the first job of the kind if its priority is higher than where the
//     scan goes on.
//   - These scans also look at the keys with room that the last one had. A claim may have room for only one of them,
//     and the others must still be there when their turn comes, wherever the round is then.
//   - A claim that finds nothing searches again, until it has gone round all keys from the beginning. One that can wait
//     pauses between these steps. So only an empty claim costs more with each full key that has jobs.

// A keyRotation is what a process remembers of the keys of a kind. It is safe for concurrent use.
type keyRotation struct {
	mu     sync.Mutex
	stops  []schema.Slot          // that had a backlog, ascending
	resume []bucketRange          // what is left of a round, or nil
	served []schema.OccurrenceRow // a job of each key bucket that the last claim has served during that round
	open   []schema.OccurrenceRow // and of the next key buckets in turn that had room

	keysSeen, jobsPerKey int // by the last scan
	minWanted            int // open keys. It grows while all that scans find wait for their order keys
}

const (
	maxWanted  = 512 // bounds minWanted
	maxCarried = 64  // bounds open
)

// maxRotations bounds the kinds whose rotations a scope remembers.
const maxRotations = 10_000

func (s *State) rotationOf(key schema.QueueTriggerKey) *keyRotation {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rotations[key] == nil {
		if len(s.rotations) >= maxRotations {
			clear(s.rotations)
		}
		txn.Put(&s.rotations, key, &keyRotation{})
	}
	return s.rotations[key]
}

// stopsIn returns the first n stops in a range, apart from its end.
func (r *keyRotation) stopsIn(within bucketRange, n int) []schema.Slot {
	r.mu.Lock()
	defer r.mu.Unlock()
	first, _ := slices.BinarySearch(r.stops, within.after+1)
	end, _ := slices.BinarySearch(r.stops, within.last)
	return slices.Clone(r.stops[first:max(first, min(end, first+n))])
}

// pass notes that no key bucket between two has jobs, and whether the second one has a backlog.
func (r *keyRotation) pass(from, to schema.Slot, hasBacklog bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	first, _ := slices.BinarySearch(r.stops, from+1)
	end, isKnown := slices.BinarySearch(r.stops, to)
	if hasBacklog && !isKnown {
		r.stops = slices.Replace(r.stops, first, end, to)
	} else {
		r.stops = slices.Delete(r.stops, first, end)
	}
}

func (r *keyRotation) resumeAt(rest []bucketRange) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.resume = slices.Clone(rest)
}

func (r *keyRotation) wantAtLeast(keys int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.minWanted = min(max(r.minWanted, keys), maxWanted)
}

// saveProgress remembers where the kind's next scan goes on. If this scan has found enough keys, the claim decides that
// instead.
func (k *KeyScan) saveProgress() {
	k.rotation.mu.Lock()
	k.rotation.keysSeen = k.keysSeen()
	k.rotation.jobsPerKey = k.jobsPerKey
	k.rotation.open = k.toCarry()
	k.rotation.mu.Unlock()
	if !k.IsEnough {
		k.rotation.resumeAt(k.rest)
	}
}

// toCarry returns the open keys that the next scan must look at too. There are none if it will come to them by itself.
func (k *KeyScan) toCarry() []schema.OccurrenceRow {
	isCutShort := !k.IsEnough && len(k.rest) > 0
	if !k.isResumed && !isCutShort {
		return nil
	}
	open := slices.SortedFunc(slices.Values(k.Open), k.compareTurns)
	return open[:min(len(open), maxCarried)]
}

// HasExtraKeys reports whether the scan has also looked at keys that are out of turn.
func (k *KeyScan) HasExtraKeys() bool { return len(k.extra) > 0 }

// ForgetIdleBuckets keeps later scans from carrying the key buckets that had no job to give. Call it after a claim has
// read the open buckets.
func (k *KeyScan) ForgetIdleBuckets(hasJobs map[schema.Slot]bool) {
	isIdle := func(job schema.OccurrenceRow) bool { return !hasJobs[SlotOf(job)] && k.HasOpen(SlotOf(job)) }
	k.rotation.mu.Lock()
	defer k.rotation.mu.Unlock()
	k.rotation.served = slices.DeleteFunc(k.rotation.served, isIdle)
	k.rotation.open = slices.DeleteFunc(k.rotation.open, isIdle)
}

// MarkServed takes the open key buckets from which a claim has leased jobs.
func (k *KeyScan) MarkServed(served []schema.OccurrenceRow) {
	k.rotation.mu.Lock()
	defer k.rotation.mu.Unlock()
	k.rotation.served = served
	k.rotation.minWanted = 0
	if k.IsEnough { // the kind's row says where to go on
		k.rotation.resume = nil
	}
}

// MarkBlocked says that all jobs of the open key buckets wait for their order keys.
func (k *KeyScan) MarkBlocked() {
	k.IsFruitless = true
	if k.want >= maxWanted { // until then, the next scan begins at the highest priority, and gets further
		k.rotation.resumeAt(k.rest)
	}
	k.rotation.wantAtLeast(2 * len(k.Open))
}

// Widen lets the next scan look for twice as many keys, and reports whether that is possible.
func (k *KeyScan) Widen() bool {
	if k.want >= maxWanted {
		return false
	}
	k.rotation.wantAtLeast(2 * k.want)
	return true
}

// Restart prepares the scan to run again, from the turns that a newer row of its kind has.
func (k *KeyScan) Restart(kind DueKind) {
	*k = *newKeyScan(&kind, k.rotation, k.want)
	k.keysBefore = k.want
}

// How long a claim that can wait pauses between the steps of a round.
const (
	pausePerStep      = 3 // times as long as the step
	shortestStepPause = time.Millisecond
)

// KeyRounds say how far one call has come in the keys of each kind, while it finds nothing. The zero value is ready for
// use.
type KeyRounds struct {
	rounds map[schema.QueueTriggerKey]*keyRound

	nextAt     time.Time // the earliest time at which an earlier step has expected room, or zero
	resumeAt   time.Time // the end of the pause after the last step
	wasNoticed bool      // a notice has ended such a pause, and its job can be among the keys that were passed
}

type keyRound struct {
	rest    []bucketRange // nil is from the beginning
	isWhole bool          // it has begun at the beginning
	isDone  bool
	scan    *KeyScan // of the current step, or nil
}

// newScan returns the scan of a kind for the current step.
func (all *KeyRounds) newScan(state *State, kind *DueKind, want int) *KeyScan {
	k := newKeyScan(kind, state.rotationOf(kind.Key()), want)
	k.rotation.mu.Lock()
	defer k.rotation.mu.Unlock()
	round := all.rounds[kind.Key()]
	if round == nil {
		round = &keyRound{rest: k.rotation.resume, isWhole: len(k.rotation.resume) == 0}
		txn.Put(&all.rounds, kind.Key(), round)
	}
	round.scan = k
	k.want = max(k.want, k.rotation.minWanted)
	k.keysBefore = k.rotation.keysSeen
	k.jobsPerKey = k.rotation.jobsPerKey
	if len(k.rotation.resume) > 0 || len(k.rotation.open) > 0 {
		k.extra = slices.Concat(k.rotation.served, k.rotation.open)
	}
	k.isResumed = len(round.rest) > 0
	if k.isResumed {
		k.rest = slices.Clone(round.rest)
		if kind.firstReady.IsInSlot() && SlotOf(kind.firstReady) < k.rest[0].after.First() {
			k.extra = append(k.extra, kind.firstReady)
		}
	}
	return k
}

// newKeyScan returns a scan from the beginning.
func newKeyScan(kind *DueKind, rotation *keyRotation, want int) *KeyScan {
	k := &KeyScan{Kind: kind, rotation: rotation, want: want, mayPass: maxFullKeys, jobsPerKey: 1}
	k.turns = schema.DecodeKeyTurns(kind.KeyTurns)
	k.rest = rangesOf(k.turns)
	for _, job := range []schema.OccurrenceRow{kind.firstRequeued, kind.firstReady} {
		if job.Number != 0 && !job.IsInSlot() {
			k.plain = append(k.plain, job)
		}
	}
	return k
}

// Advance follows a search that has found nothing. It reports whether keys are left to look at.
func (all *KeyRounds) Advance() (hasMore bool) {
	for _, round := range all.rounds {
		k := round.scan
		round.scan = nil
		if k == nil || !k.IsFruitless || round.isDone { // something else holds the kind back
			continue
		}
		round.rest = k.rest
		if len(round.rest) == 0 {
			round.isDone = round.isWhole
			round.isWhole = true
		}
		hasMore = hasMore || !round.isDone
	}
	return hasMore
}

// BeginStep is called by each poll.
func (all *KeyRounds) BeginStep() {
	all.wasNoticed = all.wasNoticed || time.Now().Before(all.resumeAt)
}

// Pause returns how long a claim waits before the next step. This one has begun at began, and expects room after next.
func (all *KeyRounds) Pause(began time.Time, next time.Duration) time.Duration {
	now := time.Now()
	if all.nextAt.IsZero() || now.Add(next).Before(all.nextAt) {
		all.nextAt = now.Add(next)
	}
	pause := min(max(pausePerStep*now.Sub(began), shortestStepPause), txn.IdlePause/2)
	all.resumeAt = now.Add(pause)
	return pause
}

// Finish follows the last step, and returns how long the claim can wait until it begins again.
func (all *KeyRounds) Finish(next time.Duration) time.Duration {
	if !all.nextAt.IsZero() {
		next = min(next, max(time.Until(all.nextAt), 0))
	}
	if all.wasNoticed {
		next = 0
	}
	*all = KeyRounds{}
	return next
}
