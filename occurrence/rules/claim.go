package rules

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// DecideClaim picks at most limit occurrences to lease, highest priority first. Within a priority the queues are served
// round-robin, one occurrence each. The occurrences of a queue go in the order of [Candidate.Compare], but see
// [Lane].KindTurn. It skips those that their trigger, their named limits or their order key don't allow now.
//
// If it quarantines an occurrence with an order key, it stops, because the next one with that key must be looked up:
// carry out the picks, and call it again. If all lanes are in one queue, pass the last pick as after.
func DecideClaim(lanes []*Lane, limit int, after *Candidate) (picks []Pick) {
	queues := candidatesByQueue(lanes, after)
	for len(queues) > 0 {
		// One round: each queue with the highest priority goes on until it has a pick.
		priority := slices.MaxFunc(queues, func(a, b *rotation) int { return cmp.Compare(a.priority(), b.priority()) }).priority()
		for _, queue := range queues {
			for isServed := false; !isServed && !queue.isEmpty() && queue.priority() == priority; {
				if limit == 0 {
					return picks
				}
				c := queue.pop(priority)
				c.Quarantine = !c.Lane.isPaused() && c.Attempt >= c.Lane.Settings.AttemptLimit
				switch {
				case c.Quarantine && c.OrderKey != "":
					return append(picks, c)
				case c.Quarantine:
					picks = append(picks, c)
				case c.Lane.allows(c.Candidate):
					c.Lane.take(c.Candidate)
					c.Lane.takeNamed(c.Candidate)
					picks = append(picks, c)
					queue.sendToBack(c.Lane)
					limit--
					isServed = true
				}
			}
		}
		queues = slices.DeleteFunc(queues, (*rotation).isEmpty)
	}
	return picks
}

// A Lane is what a claim knows about one trigger in one queue: its settings, its running jobs and its candidates.
type Lane struct {
	Settings   occurrence.Settings
	Live       int               // how many leases have not ended, also of cancelled items: see [Item].HeldUntil
	LiveKeys   map[string]bool   // the order keys that those leases hold
	FirstOf    map[string]uint64 // for each order key, the Number of its first unfinished occurrence
	Candidates []Candidate       // the occurrences that are due, or whose lease has ended

	// Admit is asked last whether the worker can take a candidate. If it says yes, the candidate is
	// picked. Nil admits all.
	Admit func(Candidate) bool

	// Tokens is how many occurrences the rate limit lets begin now, if the settings have one: see [Bucket].
	Tokens int

	// Compensated is the lane of the jobs that this lane compensates for, or nil. A pick needs a free slot and a free
	// order key there too, and takes them in both lanes. A pause there applies to both.
	Compensated *Lane

	// Limits has the allowances of the named limits that count all candidates. KeyLimits has those of the limits per
	// key, by the candidates' LimitKey. Lanes with the same limit share its allowance.
	Limits    []*Allowance
	KeyLimits map[string][]*Allowance

	// Queue identifies the lane's queue. Turn orders the queues for the round-robin, lowest first. A queue's turn is
	// the highest Turn of its lanes.
	Queue int64
	Turn  uint64

	// KindTurn is for the triggers of a queue that share a named limit. Lanes with different values are served
	// round-robin within their queue, the least first.
	KindTurn uint64
}

// An Allowance is the free capacity of a named limit, or of one of its keys.
type Allowance struct {
	Jobs int // how many jobs can start now, given the limit's concurrency, rate and pause
}

// A Candidate is a job that is due, or whose lease has ended. A claim leases it if its limits and its order key allow.
type Candidate struct {
	Number   uint64
	Priority int
	OrderKey string
	Attempt  int // the attempts so far that count against the limit, so without UncountedAttempts

	// IsCompensation puts the candidate before the others of its priority, because the job that it compensates for has
	// already waited for its turn.
	IsCompensation bool

	LimitKey string
	// Rank replaces Number as the candidate's position in its queue, unless it is 0. A requeued item ranks by its due
	// time, and limit keys are served round-robin by exchanging the ranks of their candidates.
	Rank uint64
}

// Compare orders candidates as they are claimed.
func (c Candidate) Compare(other Candidate) int {
	return cmp.Or(cmp.Compare(other.Priority, c.Priority), cmp.Compare(c.class(), other.class()),
		cmp.Compare(c.position(), other.position()), cmp.Compare(c.Number, other.Number))
}

func (c Candidate) position() uint64 { return cmp.Or(c.Rank, c.Number) }

func (c Candidate) class() int {
	if c.IsCompensation {
		return 0
	}
	return 1
}

// A Pick is a candidate that is claimed, or quarantined because its attempts are used up.
type Pick struct {
	Candidate
	Lane       *Lane
	Quarantine bool
}

// WithDefaults returns s with the default attempt limit and the default limit of live leases where these are 0.
func WithDefaults(s occurrence.Settings) occurrence.Settings {
	s.AttemptLimit = cmp.Or(s.AttemptLimit, occurrence.DefaultAttemptLimit)
	s.LiveLeases = cmp.Or(s.LiveLeases, occurrence.DefaultLiveLeases)
	return s
}

// allows reports whether a candidate can be claimed now.
func (l *Lane) allows(c Candidate) bool {
	waitsForKey := c.OrderKey != "" && (l.isKeyLive(c.OrderKey) || l.FirstOf[c.OrderKey] != c.Number)
	return l.HasRoomFor(c.LimitKey) && !waitsForKey && (l.Admit == nil || l.Admit(c))
}

// HasRoomFor is like [Lane.HasRoom], and also checks the allowances of one limit key.
func (l *Lane) HasRoomFor(limitKey string) bool {
	return l.HasRoom() && !slices.ContainsFunc(l.KeyLimits[limitKey], isUsedUp)
}

// HasRoom reports whether the lane can start another job: it is not paused, and neither its own limits nor the named
// limits that count all its jobs are used up.
func (l *Lane) HasRoom() bool {
	return !l.isPaused() && !l.isFull() && !slices.ContainsFunc(l.Limits, isUsedUp)
}

func isUsedUp(a *Allowance) bool { return a.Jobs <= 0 }

func (l *Lane) isPaused() bool {
	return l != nil && (!l.Settings.Paused.At.IsZero() || l.Compensated.isPaused())
}

func (l *Lane) isFull() bool {
	return l != nil && (l.Live >= l.Settings.LiveLeases || !l.hasToken() || l.Compensated.isFull())
}

func (l *Lane) hasToken() bool { return l.Settings.RateLimit.Count == 0 || l.Tokens > 0 }

func (l *Lane) isKeyLive(key string) bool {
	return l != nil && (l.LiveKeys[key] || l.Compensated.isKeyLive(key))
}

// take counts a picked candidate against the lane's concurrency, rate limit and order keys, and against those of the
// lane that it compensates for.
func (l *Lane) take(c Candidate) {
	if l == nil {
		return
	}
	if c.OrderKey != "" {
		l.LiveKeys[c.OrderKey] = true
	}
	l.Live++
	l.Tokens--
	l.Compensated.take(c)
}

// takeNamed counts a picked candidate against the lane's named limits. A compensation counts only once there, so the
// lane that it compensates for is left alone.
func (l *Lane) takeNamed(c Candidate) {
	for _, a := range l.Limits {
		a.Jobs--
	}
	for _, a := range l.KeyLimits[c.LimitKey] {
		a.Jobs--
	}
}

// Claim leases a picked item to the request's worker, which begins a new attempt and a new epoch.
func Claim(i Item, r occurrence.ClaimOccurrences, now time.Time) Item {
	i = withLostLease(i)
	i.State, i.Worker, i.LeaseUntil, i.DueAt = occurrence.InProgress, r.Worker, now.Add(lease(r.Lease)), time.Time{}
	i.ClaimedAt = now
	i.Attempt++
	i.Epoch++
	i.FirstRecordedAt = time.Time{}
	i.WaitsFor = ""
	i.WaitReason = ""
	i.Failed = false
	i.HasPlaces = false
	i.IsVoided = false
	i.IsRequeued = false
	return i
}

// Void revokes an expired lease, because another job gets its slot in a named limit. The lease can't be renewed or
// settled any more. Otherwise the item stays as it is, so the next claim takes it over like any other whose worker is
// gone.
func Void(i Item) Item {
	i.Epoch++
	i.IsVoided = true
	return i
}

// Exhaust quarantines an item whose attempts are used up.
func Exhaust(i Item, now time.Time) Item {
	i = withLostLease(i)
	if i.State == occurrence.InProgress {
		i.LastError = "lease ended"
	}
	i.Failed = false
	i.end(occurrence.Quarantined, now)
	return i
}

// withLostLease adds a lost lease to the item's failure log, if its last worker has never reported an outcome.
//
// Any crash or deployment can cost a healthy job one lease. The job counts as failing only if two attempts in a row
// lose theirs, and the second one has stored no step. LastError stays as it is, because programs rely on it being an
// error of their handler until the quarantine.
func withLostLease(i Item) Item {
	if i.State != occurrence.InProgress {
		return i
	}
	claimedIn := i.Epoch
	if i.IsVoided {
		claimedIn--
	}
	earlier := i.Failures.LastLoss()
	isInARow := earlier.LostEpoch > 0 && earlier.LostEpoch == claimedIn-1
	if isInARow && i.countedAttempts() > 1 {
		i.FailingSince = cmp.Or(i.FailingSince, earlier.At)
	}
	i.Failures = i.Failures.WithLostLease(i.Epoch, i.LeaseUntil)
	return i
}

// A rotation has the candidates of one queue that [DecideClaim] has not considered yet. It serves job kinds with
// different KindTurn values round-robin.
type rotation struct {
	queue int64
	turn  uint64
	kinds [][]Pick // the sorted candidates, grouped by [Lane].KindTurn; the group to serve next is first
}

// candidatesByQueue groups the lanes' candidates by queue, and returns the queues in the order in which they are
// served. If after is not nil, it leaves out the candidates up to that one.
func candidatesByQueue(lanes []*Lane, after *Candidate) []*rotation {
	byQueue := map[int64]*rotation{}
	for _, l := range lanes {
		if byQueue[l.Queue] == nil {
			byQueue[l.Queue] = &rotation{queue: l.Queue}
		}
		byQueue[l.Queue].add(l, after)
	}
	queues := slices.SortedFunc(maps.Values(byQueue), func(a, b *rotation) int {
		return cmp.Or(cmp.Compare(a.turn, b.turn), cmp.Compare(a.queue, b.queue))
	})
	for _, r := range queues {
		slices.SortFunc(r.kinds, func(a, b []Pick) int { return cmp.Compare(a[0].Lane.KindTurn, b[0].Lane.KindTurn) })
		for _, kind := range r.kinds {
			slices.SortFunc(kind, func(a, b Pick) int { return a.Compare(b.Candidate) })
		}
	}
	return slices.DeleteFunc(queues, (*rotation).isEmpty)
}

func (r *rotation) add(l *Lane, after *Candidate) {
	r.turn = max(r.turn, l.Turn)
	picks := make([]Pick, 0, len(l.Candidates))
	for _, c := range l.Candidates {
		if after == nil || c.Compare(*after) > 0 {
			picks = append(picks, Pick{Candidate: c, Lane: l})
		}
	}
	if i := r.indexOf(l); i >= 0 {
		r.kinds[i] = append(r.kinds[i], picks...)
	} else if len(picks) > 0 {
		r.kinds = append(r.kinds, picks)
	}
}

func (r *rotation) indexOf(l *Lane) int {
	return slices.IndexFunc(r.kinds, func(kind []Pick) bool { return kind[0].Lane.KindTurn == l.KindTurn })
}

func (r *rotation) isEmpty() bool { return len(r.kinds) == 0 }

// priority returns the highest priority among the queue's remaining candidates.
func (r *rotation) priority() int {
	return slices.MaxFunc(r.kinds, func(a, b []Pick) int { return cmp.Compare(a[0].Priority, b[0].Priority) })[0].Priority
}

// pop removes and returns the next candidate that has the given priority, which must be the queue's highest.
func (r *rotation) pop(priority int) Pick {
	i := slices.IndexFunc(r.kinds, func(kind []Pick) bool { return kind[0].Priority == priority })
	next := r.kinds[i][0]
	r.kinds[i] = r.kinds[i][1:]
	if len(r.kinds[i]) == 0 {
		r.kinds = slices.Delete(r.kinds, i, i+1)
	}
	return next
}

// sendToBack moves a lane's group of candidates to the end of the round-robin. Call it after a pick from that lane.
func (r *rotation) sendToBack(l *Lane) {
	if i := r.indexOf(l); i >= 0 {
		served := r.kinds[i]
		r.kinds = append(slices.Delete(r.kinds, i, i+1), served)
	}
}
