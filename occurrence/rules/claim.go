package rules

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// DecideClaim picks at most limit jobs to lease, highest priority first. Each lane has the due jobs of one job kind in
// one queue. Within a priority the queues are served round-robin, one job each. The jobs of a queue go in the order of
// [Candidate.Compare], except that kinds with different [Lane].KindTurn are served round-robin too. DecideClaim skips
// jobs that their kind's settings, their named limits or their order key don't allow now.
//
// If DecideClaim quarantines a job with an order key, it stops, because the next job with that key must be looked up:
// store the picks, and call DecideClaim again. If all lanes are in one queue, pass the last pick as after.
func DecideClaim(lanes []*Lane, limit int, after *Candidate) (picks []Pick) {
	queues := candidatesByQueue(lanes, after)
	for len(queues) > 0 {
		// One round-robin pass: each queue that has a candidate of the highest priority gets to lease one job.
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

// A Lane is what a claim knows about one job kind in one queue: the kind's settings, its running jobs, and the jobs
// that the claim could lease.
type Lane struct {
	Settings   occurrence.Settings
	Live       int               // how many unexpired leases the kind's jobs hold, cancelled jobs included
	LiveKeys   map[string]bool   // the order keys that jobs with an unexpired lease hold
	FirstOf    map[string]uint64 // for each order key, the sequence number of its first unfinished job
	Candidates []Candidate       // the jobs that are due, or whose lease has expired

	// Admit reports whether the worker can take a job. It is called only after all other checks have passed, so a job
	// that it accepts is leased. Nil accepts all jobs.
	Admit func(Candidate) bool

	// Tokens is how many jobs the kind's rate limit lets begin now, if Settings has a rate limit: see [Bucket].
	Tokens int

	// Compensated is set if this lane's jobs compensate for the quarantined jobs of another job kind: it is the lane of
	// that other kind. Leasing a job then needs a free concurrency slot and a free order key in both lanes, and takes
	// them in both. Pausing the other kind pauses both.
	Compensated *Lane

	// Limits has the free capacity of each named limit that counts all jobs of this kind. KeyLimits has that of the
	// limits that count per key, by the candidates' LimitKey. Lanes with the same limit share one [Allowance] for it.
	Limits    []*Allowance
	KeyLimits map[string][]*Allowance

	// Queue identifies the queue that the lane's jobs are in. Turn is that queue's position in the round-robin over
	// queues, lowest first. If the lanes of one queue differ in Turn, the highest counts.
	Queue int64
	Turn  uint64

	// KindTurn orders the job kinds of one queue that compete for a shared named limit. Kinds with different values are
	// served round-robin within their queue, the lowest value first.
	KindTurn uint64
}

// An Allowance is the free capacity of a named limit, a concurrency or rate limit that job kinds can share. For a limit
// that counts per key, it is the free capacity of one key.
type Allowance struct {
	Jobs int // how many jobs can start now, given the limit's concurrency, rate and pause
}

// A Candidate is a job that is due, or whose lease has expired. A claim leases the job if its concurrency and rate
// limits and its order key allow.
type Candidate struct {
	Number   uint64
	Priority int
	OrderKey string
	Attempt  int // the job's attempts so far that count against its attempt limit, so without UncountedAttempts

	// IsCompensation says that the job compensates for a quarantined job. It is claimed before the other jobs of its
	// priority, because the quarantined job has already waited in the queue.
	IsCompensation bool

	LimitKey string
	// Rank, unless it is 0, is the job's position in its queue, in place of its sequence number, Number. A requeued
	// job, such as one that its handler has postponed, ranks by its due time. The keys of a per-key limit are served
	// round-robin by exchanging the ranks of their jobs.
	Rank uint64
}

// Compare orders jobs as they are claimed: higher priority first, then compensating jobs, then by queue position.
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

// A Pick is a job that a claim has decided to lease, or to quarantine because its attempts are used up.
type Pick struct {
	Candidate
	Lane       *Lane
	Quarantine bool
}

// WithDefaults returns a job kind's settings with the default attempt limit and the default concurrency limit
// (LiveLeases) where these are 0.
func WithDefaults(s occurrence.Settings) occurrence.Settings {
	s.AttemptLimit = cmp.Or(s.AttemptLimit, occurrence.DefaultAttemptLimit)
	s.LiveLeases = cmp.Or(s.LiveLeases, occurrence.DefaultLiveLeases)
	return s
}

// allows reports whether a due job can be leased now: its limits have capacity, it is next in its order key, and the
// worker accepts it.
func (l *Lane) allows(c Candidate) bool {
	waitsForKey := c.OrderKey != "" && (l.isKeyLive(c.OrderKey) || l.FirstOf[c.OrderKey] != c.Number)
	return l.HasRoomFor(c.LimitKey) && !waitsForKey && (l.Admit == nil || l.Admit(c))
}

// HasRoomFor reports whether a job with the given limit key can start. It checks what [Lane.HasRoom] does, and also
// that no per-key limit is used up for that key.
func (l *Lane) HasRoomFor(limitKey string) bool {
	return l.HasRoom() && !slices.ContainsFunc(l.KeyLimits[limitKey], isUsedUp)
}

// HasRoom reports whether another job of the lane's job kind can start: the kind is not paused, and neither its own
// concurrency and rate limits nor the shared limits that count all its jobs are used up.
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

// take counts a job that the claim leases against its kind's concurrency limit and rate limit, and marks its order key
// as held. For a compensating job, take does the same in the kind that the job compensates for.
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

// takeNamed counts a job that the claim leases against the named limits of its kind, which other kinds can share. A
// compensating job counts only once in those limits, so unlike [Lane.take] it ignores l.Compensated.
func (l *Lane) takeNamed(c Candidate) {
	for _, a := range l.Limits {
		a.Jobs--
	}
	for _, a := range l.KeyLimits[c.LimitKey] {
		a.Jobs--
	}
}

// Claim leases a job to the request's worker. That begins a new attempt, and increments the job's epoch, the fencing
// token of its lease.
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

// Void revokes a job's expired lease, because another job gets the job's slot in a shared concurrency limit. The old
// worker can't renew the lease or store an outcome any more. The job is otherwise unchanged, so the next claim takes it
// over like any other job whose worker is gone.
func Void(i Item) Item {
	i.Epoch++
	i.IsVoided = true
	return i
}

// Exhaust quarantines a job whose attempts are used up: the job is set aside for an operator, and not tried again.
func Exhaust(i Item, now time.Time) Item {
	i = withLostLease(i)
	if i.State == occurrence.InProgress {
		i.LastError = "lease ended"
	}
	i.Failed = false
	i.end(occurrence.Quarantined, now)
	return i
}

// withLostLease adds a lost lease to the job's failure log, if the job's last worker has never reported an outcome.
//
// Any crash or deployment can cost a healthy job one lease. The job counts as failing only if two attempts in a row
// lose their leases, and the second attempt has stored no workflow step. LastError stays as it is, because until the
// job is quarantined, programs rely on LastError being an error of their handler.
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

// A rotation has the due jobs of one queue that [DecideClaim] has not considered yet. It serves job kinds with
// different [Lane].KindTurn values round-robin.
type rotation struct {
	queue int64
	turn  uint64
	kinds [][]Pick // the queue's due jobs in claim order, grouped by [Lane].KindTurn; the group to serve next is first
}

// candidatesByQueue groups the due jobs of all job kinds by queue, and returns the queues in the order in which a claim
// serves them. If after is not nil, it leaves out that job and the jobs that sort before it.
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

// priority returns the highest priority among the queue's due jobs that the claim has not considered yet.
func (r *rotation) priority() int {
	return slices.MaxFunc(r.kinds, func(a, b []Pick) int { return cmp.Compare(a[0].Priority, b[0].Priority) })[0].Priority
}

// pop removes and returns the queue's next due job that has the given priority, which must be the queue's highest.
func (r *rotation) pop(priority int) Pick {
	i := slices.IndexFunc(r.kinds, func(kind []Pick) bool { return kind[0].Priority == priority })
	next := r.kinds[i][0]
	r.kinds[i] = r.kinds[i][1:]
	if len(r.kinds[i]) == 0 {
		r.kinds = slices.Delete(r.kinds, i, i+1)
	}
	return next
}

// sendToBack moves the due jobs of l's job kind, and of the kinds with the same KindTurn, to the end of the queue's
// round-robin. Call it after picking a job of that kind to lease.
func (r *rotation) sendToBack(l *Lane) {
	if i := r.indexOf(l); i >= 0 {
		served := r.kinds[i]
		r.kinds = append(slices.Delete(r.kinds, i, i+1), served)
	}
}
