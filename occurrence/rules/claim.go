package rules

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// DecideClaim picks at most limit jobs to lease, highest priority first. Each lane has the due jobs of one job kind in
// one queue. DecideClaim skips the jobs that can't start now because of their kind's settings, a named limit or their
// order key.
//
// Within a priority, the queues get one job each, round-robin. Within a queue, jobs are picked in the order of
// [Candidate.Compare], except that kinds with different [Lane].KindTurn also alternate round-robin.
//
// A job without attempts left is picked for quarantine instead. If that job has an order key, DecideClaim returns
// early, because the caller must look up the next job with that key. Store the picks, and call DecideClaim again. If
// all lanes are in one queue, pass the last pick as after.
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
	Live       int               // how many of the kind's jobs hold an unexpired lease, even if cancelled
	LiveKeys   map[string]bool   // the order keys that jobs with an unexpired lease hold
	FirstOf    map[string]uint64 // for each order key, the sequence number of its first unfinished job
	Candidates []Candidate       // the jobs that are due, or whose lease has expired

	// Admit reports whether the worker can take a job. It is called only after all other checks have passed, so a job
	// that it accepts is leased. Nil accepts all jobs.
	Admit func(Candidate) bool

	// Tokens is how many jobs the kind's rate limit lets begin now, if Settings has a rate limit: see [Bucket].
	Tokens int

	// Compensated links a kind of clean-up jobs to the job kind that they clean up after. A clean-up job runs when a
	// job has failed for good. The field is nil for ordinary job kinds.
	//
	// A clean-up job needs a free concurrency slot and a free order key in both kinds, and takes them in both. Pausing
	// the original kind also pauses its clean-up jobs.
	Compensated *Lane

	// Limits holds the free capacity of each concurrency or rate limit that this job kind can share with other kinds.
	// KeyLimits holds the same for limits that count jobs per key, indexed by the job's LimitKey. Job kinds with the
	// same limit point to the same [Allowance].
	Limits    []*Allowance
	KeyLimits map[string][]*Allowance

	// Queue identifies the queue that holds this job kind's jobs. Turn is that queue's place in a claim's round-robin
	// over queues: the lowest Turn is served first. If the job kinds of one queue differ in Turn, the highest value
	// counts.
	Queue int64
	Turn  uint64

	// KindTurn is this job kind's place in a claim's round-robin over the kinds of one queue: the lowest value is
	// served first. Kinds with the same value count as one. The round-robin keeps one kind from using up a limit that
	// it shares with others.
	KindTurn uint64
}

// An Allowance is the free capacity of a named limit, a concurrency or rate limit that job kinds can share. For a limit
// that counts per key, it is the free capacity of one key.
type Allowance struct {
	Jobs int // how many more jobs can start now under this concurrency or rate limit; none while it is paused
}

// A Candidate is a job that a claim could lease, because it is due or its lease has expired. The claim skips it if a
// concurrency or rate limit is used up, or if an earlier job with the same order key is unfinished.
type Candidate struct {
	Number   uint64
	Priority int
	OrderKey string
	Attempt  int // how many of the job's attempts so far count against its attempt limit

	// IsCompensation says that the job compensates for a quarantined job. It is claimed before the other jobs of its
	// priority, because the quarantined job has already waited in the queue.
	IsCompensation bool

	LimitKey string
	// Rank is the job's position in its queue: a lower rank is claimed first. With 0, the position is Number, the job's
	// sequence number.
	//
	// A requeued job, such as one that its handler has postponed, gets a rank from its due time. The store also sets
	// ranks for fairness, so that claims alternate between jobs with different LimitKeys.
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

// allows reports whether a due job can be leased now. Its concurrency and rate limits must have capacity, and the
// worker must accept the job. If it has an order key, no other job with that key may be running or ahead of it.
func (l *Lane) allows(c Candidate) bool {
	waitsForKey := c.OrderKey != "" && (l.isKeyLive(c.OrderKey) || l.FirstOf[c.OrderKey] != c.Number)
	return l.HasRoomFor(c.LimitKey) && !waitsForKey && (l.Admit == nil || l.Admit(c))
}

// HasRoomFor reports whether a job with the given limit key can start. It checks what [Lane.HasRoom] does, and also
// that no per-key limit is used up for that key.
func (l *Lane) HasRoomFor(limitKey string) bool {
	return l.HasRoom() && !slices.ContainsFunc(l.KeyLimits[limitKey], isUsedUp)
}

// HasRoom reports whether another job of the lane's job kind can start. That is so if the kind is not paused, and its
// concurrency limit, its rate limit and its shared limits all have capacity. It ignores per-key limits.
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

// take counts a newly leased job against its kind's concurrency and rate limits, and marks its order key as held. A
// clean-up job, which runs after another job has failed for good, is also counted in the failed job's kind.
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

// takeNamed subtracts a newly leased job from the free capacity of its kind's named limits. These are the concurrency
// and rate limits that job kinds can share. Unlike [Lane.take], it doesn't update l.Compensated, so no job counts twice
// against a shared limit.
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

// Void revokes a job's expired lease, so that its worker can no longer renew the lease or store an outcome. Call it
// when the job's slot in a shared concurrency limit goes to another job. The job is otherwise unchanged, and a later
// claim can lease it again.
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

// withLostLease adds a "lost lease" entry to the job's failure log, if the job's last attempt has stored no outcome.
//
// One lost lease doesn't mark the job as failing, because any crash or deployment can cause one. Two in a row do, by
// setting FailingSince, unless the second attempt has stored a workflow step. LastError stays unchanged, because
// programs expect their own handler's error there until the job is quarantined.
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

// A rotation holds the due jobs of one queue while [DecideClaim] picks jobs to lease. It hands the jobs out round-robin
// by job kind. Kinds with the same [Lane].KindTurn count as one.
type rotation struct {
	queue int64
	turn  uint64
	// kinds holds the queue's due jobs, with one list in claim order for each job kind. Kinds with the same
	// [Lane].KindTurn share a list. The list to serve next comes first.
	kinds [][]Pick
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

// sendToBack moves l's job kind to the end of the queue's round-robin order, so that the claim serves the other kinds
// first. Call it after picking a job of that kind to lease. Kinds with the same KindTurn move together.
func (r *rotation) sendToBack(l *Lane) {
	if i := r.indexOf(l); i >= 0 {
		served := r.kinds[i]
		r.kinds = append(slices.Delete(r.kinds, i, i+1), served)
	}
}
