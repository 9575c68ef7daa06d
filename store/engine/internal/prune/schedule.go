package prune

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/clockjump"
)

// scheduleProperty has the passes of [retention.Run].
const scheduleProperty = "retention schedule"

const (
	// maxScheduled is the number of passes that are kept. A duty that has lost its pass begins a new one.
	maxScheduled = 64

	// longestWait is how long a runner goes without a look at the schedule, so that it notices a clock that was corrected.
	longestWait = time.Hour

	// A lease lasts for one interval, within these bounds.
	shortestLease = time.Second
	longestLease  = time.Minute
)

// A schedule is the value of scheduleProperty. Its methods are the rules by which runners share passes, and they are pure.
//
//   - A pass is due one interval after the last complete one began. Each runner uses the interval of its own policy.
//   - The runner that begins a pass leases it, and each step renews the lease. After a lease has ended, any runner goes on from the cursor.
//   - The lease only saves work. Steps are safe beside each other, so a step counts if the cursor is still where it began.
//   - A time in the future was written by a wrong clock. Such a pass is due, and such a lease has ended.
//
// The pass that has waited longest for a step comes first, so a long or failing pass does not hold up the others.
type schedule []scheduledPass

// A scheduledPass is the state of a [duty].
type scheduledPass struct {
	Kind   Kind          `json:"kind"`
	Period time.Duration `json:"period,omitzero"`

	// These tell operators which policies are in force.
	Interval    time.Duration `json:"interval"`
	ConfirmedAt time.Time     `json:"confirmed"`
	IsReplaced  bool          `json:"replaced,omitzero"` // the kind has got another period, and no runner has confirmed this one since

	// These are of the last complete pass.
	Began time.Time `json:"began,omitzero"`
	Ended time.Time `json:"ended,omitzero"`

	// These are of the pass that is running. Only the number in the cursor outlasts it.
	RunningSince time.Time `json:"running,omitzero"`
	Cursor       passState `json:"cursor"`
	Runner       string    `json:"runner,omitzero"`
	LeaseEnd     time.Time `json:"lease,omitzero"`
}

// decodeSchedule returns an empty schedule if it can't read the value. All passes are then due.
func decodeSchedule(value string) (s schedule) {
	if json.Unmarshal([]byte(value), &s) != nil {
		return nil
	}
	return s
}

func (p *scheduledPass) isRunning() bool { return !p.RunningSince.IsZero() }

func (p *scheduledPass) isOf(d duty) bool { return p.Kind == d.kind && p.Period == d.period }

func (p *scheduledPass) isHeldBy(runner string) bool { return p.isRunning() && p.Runner == runner }

// freeIn returns how long it is until a runner may begin the pass, or take it over.
func (p *scheduledPass) freeIn(interval time.Duration, now time.Time) time.Duration {
	switch {
	case p.isRunning() && clockjump.IsAhead(p.LeaseEnd.Add(-longestLease), now):
		return 0
	case p.isRunning():
		return p.LeaseEnd.Sub(now)
	case p.Began.IsZero() || clockjump.IsAhead(p.Began, now):
		return 0
	}
	return p.Began.Add(interval).Sub(now)
}

func (p *scheduledPass) needsConfirmation(now time.Time) bool {
	return p.IsReplaced || now.Sub(p.ConfirmedAt) >= longestWait || clockjump.IsAhead(p.ConfirmedAt, now)
}

// find returns nil if the duty has no pass.
func (s schedule) find(d duty) *scheduledPass {
	for i := range s {
		if s[i].isOf(d) {
			return &s[i]
		}
	}
	return nil
}

// A shift is one runner's look at the schedule.
type shift struct {
	runner string
	duties []duty
	now    time.Time
}

// claim gives the runner the passes that are due or abandoned. It reports whether the schedule must be written, and whether the
// runner begins passes while none of its duties had one running.
func (s *schedule) claim(sh shift) (isChanged, begins bool) {
	isChanged = s.add(sh.duties)
	number, wasRunning := s.number(sh.duties)
	if !wasRunning {
		number++
	}
	for _, d := range sh.duties {
		p := s.find(d)
		isChanged = isChanged || p.needsConfirmation(sh.now)
		if p.isHeldBy(sh.runner) || p.freeIn(d.interval, sh.now) > 0 {
			continue
		}
		if !p.isRunning() {
			p.RunningSince = sh.now
			p.Cursor = newPart(number, 0)
			begins = !wasRunning
		}
		p.Runner = sh.runner
		isChanged = true
	}
	if isChanged {
		s.confirm(sh)
	}
	return isChanged, begins
}

// add gives each duty a pass, and reports whether one had none.
func (s *schedule) add(duties []duty) (isChanged bool) {
	for _, d := range duties {
		if s.find(d) != nil {
			continue
		}
		for i := range *s {
			if other := &(*s)[i]; other.Kind == d.kind {
				other.IsReplaced = true
			}
		}
		*s = append(*s, scheduledPass{Kind: d.kind, Period: d.period})
		isChanged = true
	}
	return isChanged
}

// number returns the number of the latest pass of some duties, and whether any is running. Passes that overlap have the same number.
func (s schedule) number(duties []duty) (latest int64, isRunning bool) {
	for _, d := range duties {
		if p := s.find(d); p != nil {
			latest = max(latest, p.Cursor.Pass)
			isRunning = isRunning || p.isRunning()
		}
	}
	return latest, isRunning
}

// confirm notes that the runner's policy is in force, and renews its leases. It drops the passes for which there is no room.
func (s *schedule) confirm(sh shift) {
	for i := range *s {
		if p := &(*s)[i]; p.ConfirmedAt.After(sh.now) { // else a policy that has ended would stay in force until that time
			p.ConfirmedAt = sh.now
		}
	}
	for _, d := range sh.duties {
		p := s.find(d)
		if p == nil {
			continue
		}
		p.Interval = d.interval
		p.ConfirmedAt = sh.now
		p.IsReplaced = false
		if p.isHeldBy(sh.runner) {
			p.LeaseEnd = sh.now.Add(min(max(d.interval, shortestLease), longestLease))
		}
	}
	if len(*s) > maxScheduled {
		slices.SortStableFunc(*s, func(a, b scheduledPass) int { return a.ConfirmedAt.Compare(b.ConfirmedAt) })
		*s = (*s)[len(*s)-maxScheduled:]
	}
}

// A move is what one step has done with a pass.
type move struct {
	duty   duty
	from   scheduledPass
	to     passState
	isLast bool
}

// held returns a move that stays in place for each pass that the runner holds.
func (s schedule) held(sh shift) (moves []move) {
	for _, p := range s {
		at := slices.IndexFunc(sh.duties, p.isOf)
		if at >= 0 && p.isHeldBy(sh.runner) {
			moves = append(moves, move{duty: sh.duties[at], from: p, to: p.Cursor})
		}
	}
	return moves
}

// advance applies a move, unless another runner has done the same step, or more.
func (s *schedule) advance(m move, now time.Time) {
	at := slices.IndexFunc(*s, func(p scheduledPass) bool { return p.isOf(m.duty) })
	if at < 0 {
		return
	}
	p := (*s)[at]
	if !p.RunningSince.Equal(m.from.RunningSince) || p.Cursor != m.from.Cursor {
		return
	}
	p.Cursor = m.to
	if m.isLast {
		p.Began = p.RunningSince
		p.Ended = now
		p.RunningSince = time.Time{}
		p.Cursor = passState{Pass: m.to.Pass}
		p.Runner = ""
		p.LeaseEnd = time.Time{}
	}
	*s = append(slices.Delete(*s, at, at+1), p)
}

// wait returns how long a runner that holds no pass can rest. It is positive. A look at the schedule is cheap, so a longer interval
// doesn't make it rarer: the store's clock can jump ahead, as it does in the tests of users.
func (s schedule) wait(sh shift) time.Duration {
	wait := longestWait
	for _, d := range sh.duties {
		wait = min(wait, d.interval)
		if d.period > 0 {
			wait = min(wait, max(d.period/defaultPasses, shortestInterval))
		}
		if p := s.find(d); p != nil {
			wait = min(wait, p.freeIn(d.interval, sh.now))
		}
	}
	return max(wait, time.Millisecond)
}
