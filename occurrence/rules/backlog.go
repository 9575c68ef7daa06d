package rules

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
)

// A TriggerKey names one trigger in one queue.
type TriggerKey struct {
	Scope   countersign.Scope
	Trigger string
}

// TriggerKey returns the trigger and the queue of the item.
func (i Item) TriggerKey() TriggerKey { return TriggerKey{Scope: i.Scope, Trigger: i.Trigger} }

// A TriggerState is what claims store about a trigger in one queue. The zero value is right for a trigger without a claim.
type TriggerState struct {
	Settings occurrence.Settings // those of the latest definition. Pass their AttemptLimit to [DecideFail] and [DecideRelease]
	FullAt   time.Time           // see [Bucket]
	Turn     uint64              // see [Lane]
}

// A Backlog is what a store has read for [DecideClaimFrom]. It can have more than the claim needs.
type Backlog struct {
	// StoreID is a random text that the database has stored before its first claim. It goes into each
	// [occurrence.Claimed].GlobalID.
	StoreID string
	// Now is the store's time, in UTC and cut to microseconds.
	Now time.Time
	// AskedAt is the result of [time.Now] before the transaction began.
	AskedAt time.Time

	// Jobs are the waiting and running jobs in the claim's queues, in any order. A scope with only an event store has all its queues.
	//
	// A store without order keys can leave out the waiting jobs that are not due. Of the due ones, it needs only the first
	// thousand of each trigger in each queue, by priority and then by DueAt.
	Jobs []Item
	// Triggers are the stored states of the triggers in the claim's queues.
	Triggers map[TriggerKey]TriggerState
}

// A ClaimPlan is the decision on a claim. Write all of it, even if nothing is claimed.
type ClaimPlan struct {
	Jobs     []Item                      // those that are claimed or quarantined
	Triggers map[TriggerKey]TriggerState // those that are new or have changed
	Claimed  []occurrence.Claimed        // the result
}

// DecideClaimFrom decides a whole claim for an adapter of [occurrence.Queue]: definitions, limits of live leases, rate limits, the
// order of jobs and queues, quarantines and [OrderKeys]. It refuses a claim that needs another feature, as [CheckRequest] does. The
// adapter must keep other claims and changes of these jobs out until it has written the plan. It also does the waiting: if nothing
// is claimed, it tries again until the request's Wait has passed.
//
// A definition replaces all settings of its trigger. So a store with [occurrence.Operations], where operators change them too,
// builds its own lanes for [DecideClaim]. So does a store with the other features.
func DecideClaimFrom(b Backlog, req occurrence.ClaimOccurrences) (ClaimPlan, error) {
	if err := CheckRequest(req); err != nil {
		return ClaimPlan{}, err
	}
	c := newBacklogClaim(b, req)
	for isDone := false; !isDone; {
		isDone = c.takeRound()
	}
	for key, state := range c.plan.Triggers {
		if stored := b.Triggers[key]; state.Settings == stored.Settings && state.Turn == stored.Turn && state.FullAt.Equal(stored.FullAt) {
			delete(c.plan.Triggers, key)
		}
	}
	return c.plan, nil
}

// A backlogClaim is the state of [DecideClaimFrom].
type backlogClaim struct {
	Backlog
	req      occurrence.ClaimOccurrences
	queued   []Item // the jobs that concern the claim, in the order of their queueing, with the changes so far
	lastTurn uint64
	after    *Candidate // the last pick so far, if all jobs are in one queue
	plan     ClaimPlan  // until the end, its Triggers has all triggers that concern the claim
}

func newBacklogClaim(b Backlog, req occurrence.ClaimOccurrences) *backlogClaim {
	c := &backlogClaim{Backlog: b, req: req, plan: ClaimPlan{Triggers: map[TriggerKey]TriggerState{}}}
	for key, state := range b.Triggers {
		c.lastTurn = max(c.lastTurn, state.Turn)
		c.addTrigger(key)
	}
	for _, job := range b.Jobs {
		if c.addTrigger(job.TriggerKey()) {
			c.queued = append(c.queued, job)
		}
	}
	slices.SortFunc(c.queued, func(a, b Item) int {
		return cmp.Or(a.queuedAt().Compare(b.queuedAt()), cmp.Compare(a.Number, b.Number))
	})
	return c
}

// queuedAt puts a requeued item behind all that were recorded until it was due.
func (i Item) queuedAt() time.Time {
	if i.IsRequeued {
		return i.DueAt.Add(time.Nanosecond)
	}
	return i.RecordedAt
}

// addTrigger applies the claim's definition to a trigger, and reports whether the claim can take its jobs.
func (c *backlogClaim) addTrigger(key TriggerKey) bool {
	scope := cmp.Or(c.req.Scope, countersign.DefaultScope())
	isInScope := scope == key.Scope || scope == countersign.Scope{EventStore: key.Scope.EventStore}
	if !isInScope || len(c.req.Triggers) > 0 && !slices.Contains(c.req.Triggers, key.Trigger) {
		return false
	}
	state := c.Triggers[key]
	if d, isDefined := c.req.Definitions[key.Trigger]; isDefined {
		state.Settings.AttemptLimit = d.AttemptLimit
		state.Settings.LiveLeases = cmp.Or(d.LiveLeases, occurrence.Unlimited)
		if d.RateLimit != state.Settings.RateLimit {
			state.Settings.RateLimit = d.RateLimit
			state.FullAt = state.bucket().Fit(c.Now)
		}
	}
	state.Settings = WithDefaults(state.Settings)
	c.plan.Triggers[key] = state
	return true
}

func (s TriggerState) bucket() Bucket { return Bucket{Limit: s.Settings.RateLimit, FullAt: s.FullAt} }

// takeRound carries out the picks of one [DecideClaim]. The claim is not done if a quarantine has given an order key a new first job.
func (c *backlogClaim) takeRound() (isDone bool) {
	lanes := c.lanes()
	isOneQueue := !slices.ContainsFunc(lanes, func(l *Lane) bool { return l.Queue != lanes[0].Queue })
	picks := DecideClaim(lanes, max(c.req.Max, 1)-len(c.plan.Claimed), c.after)
	for _, pick := range picks {
		job := &c.queued[pick.Rank-1]
		if pick.Quarantine {
			*job = Exhaust(*job, c.Now)
		} else {
			*job = Claim(*job, c.req, c.Now)
			job.HasUnlimitedAttempts = c.areAttemptsUnlimited(*job)
			c.handOut(*job)
		}
		c.plan.Jobs = append(c.plan.Jobs, *job)
		if isOneQueue {
			c.after = &pick.Candidate
		}
	}
	return len(picks) == 0 || !picks[len(picks)-1].Quarantine || picks[len(picks)-1].OrderKey == ""
}

// areAttemptsUnlimited is [AreAttemptsUnlimited] for a [TriggerState], which spells out the default limit.
func (c *backlogClaim) areAttemptsUnlimited(job Item) bool {
	isDefault := c.plan.Triggers[job.TriggerKey()].Settings.AttemptLimit == occurrence.DefaultAttemptLimit
	return isDefault && AreAttemptsUnlimited(job, 0, c.req.Definitions[job.Trigger])
}

// lanes returns a lane for each trigger with jobs. The Rank of a candidate is its place in queued, from 1.
func (c *backlogClaim) lanes() (lanes []*Lane) {
	byTrigger := map[TriggerKey]*Lane{}
	queues := map[countersign.Scope]int64{}
	rank := uint64(0)
	for _, job := range c.queued {
		rank++
		lane := byTrigger[job.TriggerKey()]
		if lane == nil {
			queues[job.Scope] = cmp.Or(queues[job.Scope], int64(len(queues)+1))
			state := c.plan.Triggers[job.TriggerKey()]
			lane = &Lane{Settings: state.Settings, Queue: queues[job.Scope], Turn: state.Turn, LiveKeys: map[string]bool{}, FirstOf: map[string]uint64{}}
			lane.Tokens, _ = state.bucket().Tokens(c.Now)
			byTrigger[job.TriggerKey()] = lane
			lanes = append(lanes, lane)
		}
		lane.add(job, rank, c.Now)
	}
	return lanes
}

// add counts a job in its lane.
func (l *Lane) add(job Item, rank uint64, now time.Time) {
	isWaiting := job.State == occurrence.Waiting
	isRunning := job.State == occurrence.InProgress
	if first, isKnown := l.FirstOf[job.OrderKey]; (isWaiting || isRunning) && (!isKnown || job.Number < first) {
		l.FirstOf[job.OrderKey] = job.Number
	}
	switch {
	case isRunning && job.LeaseUntil.After(now), job.HeldUntil.After(now):
		l.Live++
		l.LiveKeys[job.OrderKey] = true
	case isRunning, isWaiting && !job.DueAt.After(now):
		l.Candidates = append(l.Candidates, Candidate{Number: job.Number, Priority: job.Priority, OrderKey: job.OrderKey, Attempt: job.countedAttempts(), Rank: rank})
	}
}

// handOut adds a claimed job to the result. That uses a token of its trigger, and the turn of its queue.
func (c *backlogClaim) handOut(job Item) {
	claimed := job.Claimed()
	claimed.Payload = bytes.Clone(job.Payload)
	claimed.GlobalID = jobstep.GlobalID(c.StoreID, job.ID)
	claimed.AskedAt = c.AskedAt
	c.plan.Claimed = append(c.plan.Claimed, claimed)

	c.lastTurn++
	state := c.plan.Triggers[job.TriggerKey()]
	state.FullAt = state.bucket().Take(1, c.Now)
	state.Turn = c.lastTurn
	c.plan.Triggers[job.TriggerKey()] = state
}
