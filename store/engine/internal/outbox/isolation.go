package outbox

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/isolation"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// Times of the isolation. They are measured by the process's clock.
const (
	// suspectPause is how long a suspect keeps the next one waiting. A slow receiver must not stop the recovery.
	suspectPause = 250 * time.Millisecond
	// headStart is how long a process publishes other effects before it drains for one that runs alone, unless its lease
	// is shorter. Without it, a killer that is due at each start would end each process before it has done anything.
	headStart = 3 * time.Second
	// quietPause is how long the process must have had no other work for its head start to end early.
	quietPause = 100 * time.Millisecond
	// drainTime is how long a drain lasts unless a claim asks again. Another process may have taken the effect.
	drainTime = time.Second
	// drainPatience is how long a drain waits for a lease. One that lasts longer has not killed the process.
	drainPatience = relay.DefaultLease
	// askAgain is how often a claim looks again while it leaves owners out.
	askAgain = 100 * time.Millisecond
)

// An Isolation keeps the [isolation.State] for all relays on one store handle, which stands for their process.
//
// A claim enters a lease before it commits, and the lease leaves when its settlement has committed. A lease that is never
// settled leaves when it ends.
//
// The zero value is ready to use. It is safe for concurrent use.
type Isolation struct {
	mu         sync.Mutex
	running    map[relay.Lease]runningLease
	aloneLease relay.Lease // the last one that has entered with that risk; it may have left
	startedAt  time.Time   // of the first claim
	busyAt     time.Time   // when a lease that does not run alone has last entered or left, or startedAt
	drainUntil time.Time   // before this, only a lease that runs alone can enter
	isAwaited  bool        // a claim has left an owner out since the last lease has left
}

type runningLease struct {
	risk      isolation.Risk
	enteredAt time.Time
	endsAt    time.Time               // by the store's clock
	ending    *countersign.Settlement // of a transaction that has settled it, and may not commit; or nil
}

// beginClaim removes the leases that have ended by now, which is the store's time.
func (i *Isolation) beginClaim(now time.Time) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.running == nil {
		i.running = map[relay.Lease]runningLease{}
		i.startedAt = time.Now()
		i.busyAt = i.startedAt
	}
	maps.DeleteFunc(i.running, func(_ relay.Lease, l runningLease) bool {
		isCommitted := l.ending != nil && l.ending.Settled()
		return isCommitted || !l.endsAt.After(now)
	})
}

// isWorthLocking reports whether a claim's transaction should look at an owner: it could enter, or begin or extend a drain.
// length is that of the claim's leases.
func (i *Isolation) isWorthLocking(r isolation.Risk, length time.Duration) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	verdict := i.decide(r, length)
	needsDrain := verdict == isolation.Drain && time.Until(i.drainUntil) < drainTime/2
	isWorth := verdict == isolation.Run || needsDrain
	i.isAwaited = i.isAwaited || !isWorth
	return isWorth
}

// enter counts a lease as running, if it may run now. Only a transaction that has locked the owner begins a drain, so an
// owner that stays locked holds up no others.
func (i *Isolation) enter(lease relay.Lease, r isolation.Risk, length time.Duration, endsAt time.Time) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	now := time.Now()
	verdict := i.decide(r, length)
	if verdict == isolation.Drain {
		i.drainUntil = now.Add(drainTime)
	}
	if verdict != isolation.Run {
		i.isAwaited = true
		return false
	}
	i.running[lease] = runningLease{risk: r, enteredAt: now, endsAt: endsAt}
	if r == isolation.Alone {
		i.aloneLease = lease
		i.drainUntil = time.Time{}
	} else {
		i.busyAt = now
	}
	return true
}

// renew notes the new end of a lease.
func (i *Isolation) renew(lease relay.Lease, endsAt time.Time) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if l, isRunning := i.running[lease]; isRunning {
		l.endsAt = endsAt
		i.running[lease] = l
	}
}

// leave removes a lease: now if ending is nil, or else when that transaction has committed. It reports whether claims
// should look again.
func (i *Isolation) leave(lease relay.Lease, ending *countersign.Settlement) (wakesRelays bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	l, isRunning := i.running[lease]
	if !isRunning {
		return false
	}
	if ending == nil {
		delete(i.running, lease)
	} else {
		l.ending = ending
		i.running[lease] = l
	}
	if l.risk != isolation.Alone {
		i.busyAt = time.Now()
	}
	wakesRelays = i.isAwaited
	i.isAwaited = false
	return wakesRelays
}

// The caller of decide and hasEntered holds i.mu.

// decide asks the rule, and puts a drain off during the head start. Suspects go first too: they are more likely to be healthy.
func (i *Isolation) decide(r isolation.Risk, length time.Duration) isolation.Verdict {
	state := isolation.State{
		HasAlone:   i.running[i.aloneLease].risk == isolation.Alone,
		IsDraining: time.Now().Before(i.drainUntil),
	}
	if r == isolation.Ordinary { // the other fields cost a pass over all leases
		return state.Decide(r)
	}
	hadHeadStart := time.Since(i.startedAt) >= min(headStart, length)
	hasOthers := i.hasEntered(isolation.Ordinary, drainPatience) || i.hasEntered(isolation.Suspect, drainPatience)
	state.HasSuspect = i.hasEntered(isolation.Suspect, suspectPause)
	state.IsDrained = !hasOthers && (hadHeadStart || time.Since(i.busyAt) >= quietPause)
	verdict := state.Decide(r)
	if verdict == isolation.Drain && (!hadHeadStart || state.HasSuspect) {
		return isolation.Wait
	}
	return verdict
}

// hasEntered reports whether a running lease with this risk is younger than age.
func (i *Isolation) hasEntered(r isolation.Risk, age time.Duration) bool {
	for _, l := range i.running {
		if l.risk == r && time.Since(l.enteredAt) < age {
			return true
		}
	}
	return false
}

// suspectsPerClaim is how many owners with a risk a claim tries. It leases one at most, but some may be locked.
const suspectsPerClaim = 4

// lastRiskOf returns the risk of the effect that the owner's last lease began with, and its lost attempts. That effect
// is nearly always still the first one.
func lastRiskOf(owner schema.OwnerRow, req relay.ClaimEffects) (risk isolation.Risk, lost int) {
	lease := owner.Lease.Begin(durable.Effect{ID: owner.Lease.EffectID})
	return riskOf(lease, attemptLimitOf(owner, lease, req.AttemptLimit)), lease.LostAttempts()
}

// choose returns the candidates of a claim: first some suspects, the most likely to be healthy first, and then ordinary
// owners. It leaves out those that could not run now, so that they cost no transaction and hide no others. The
// transaction decides again, on the rows that it has locked.
func (r *Relays) choose(due *dueOwners, req relay.ClaimEffects) (found []schema.OwnerRow) {
	if !req.SeparateSuspects {
		return due.choose(req)
	}
	r.isolation.beginClaim(due.now)
	slices.SortFunc(due.suspects, func(a, b schema.OwnerRow) int {
		riskA, lostA := lastRiskOf(a, req)
		riskB, lostB := lastRiskOf(b, req)
		return cmp.Or(cmp.Compare(riskA, riskB), cmp.Compare(lostA, lostB), a.Lease.At.Compare(b.Lease.At), cmp.Compare(a.Key, b.Key))
	})
	for _, owner := range due.suspects {
		hasRoom := len(found) < suspectsPerClaim && roomOf(req.KindLimits, owner.Kind(), req.Owners) > 0
		if risk, _ := lastRiskOf(owner, req); hasRoom && r.isolation.isWorthLocking(risk, leaseLength(req)) {
			found = append(found, owner)
		}
		due.next = min(due.next, askAgain)
	}
	if !r.isolation.isWorthLocking(isolation.Ordinary, leaseLength(req)) {
		due.next = min(due.next, askAgain)
		due.hasMore = false // a larger page would not help
		return found
	}
	return slices.Insert(due.choose(req), 0, found...)
}

func leaseLength(req relay.ClaimEffects) time.Duration { return cmp.Or(req.Lease, relay.DefaultLease) }

// admit reports whether the chosen effects of an owner may run now. If so, their lease counts as running.
func (c *effectClaim) admit(owner string, chosen choice) bool {
	lease := relay.Lease{Owner: owner, Epoch: chosen.lease.Epoch}
	return !c.request.SeparateSuspects || c.isolation.enter(lease, chosen.risk, leaseLength(c.request), chosen.lease.At)
}
