package prune

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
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

// A Kind names the records that one scheduled pass looks at. The names are stored.
type Kind string

// The kinds that [ReadProgress] reports.
const (
	KindAnswers  Kind = "answers"
	KindInbox    Kind = "inbox"
	KindEffects  Kind = "effects"
	KindJobs     Kind = "jobs"
	KindJobIDs   Kind = "job ids"
	KindEvidence Kind = "evidence"
)

// These passes find what others have left behind, and what long flows no longer need.
const (
	kindSteps     Kind = "steps"
	kindLeftovers Kind = "leftovers"
)

// kinds are the records that have a period in the policy. The order of a kind's parts is stored format.
var kinds = []struct {
	name   Kind
	parts  []part
	period func(retention.Policy) time.Duration
}{
	{name: KindAnswers, parts: []part{(*pruning).answers, (*pruning).failures}, period: func(p retention.Policy) time.Duration { return p.Answers }},
	{name: KindInbox, parts: []part{(*pruning).inbox}, period: func(p retention.Policy) time.Duration { return p.Inbox }},
	{name: KindEffects, parts: []part{(*pruning).effects, (*pruning).reservedOwners}, period: func(p retention.Policy) time.Duration { return p.Effects }},
	{name: KindJobs, parts: []part{(*pruning).jobs}, period: func(p retention.Policy) time.Duration { return p.Jobs }},
	{name: KindJobIDs, parts: []part{(*pruning).jobIDs}, period: periodOfIDs},
}

var leftoverParts = []part{
	(*pruning).calls, (*pruning).failures, (*pruning).provisionalLetters, (*pruning).workers, (*pruning).handledLetters, (*pruning).nothing,
	(*pruning).limitKeys, (*pruning).labels,
}

const (
	day = 24 * time.Hour

	// A pass reads each record once, so the passes in a period say how many rows are read for each deleted one.
	defaultPasses = 16
	fewestPasses  = 4

	// briefInterval is a delay that is not worth more passes, so periods of a few minutes get fewer than defaultPasses.
	briefInterval = 15 * time.Second
	// shortestInterval keeps a policy that deletes at once from keeping the database busy.
	shortestInterval = 250 * time.Millisecond
)

// A duty is a pass that a policy asks for again and again. Policies with the same kind and period share their passes.
type duty struct {
	kind     Kind
	period   time.Duration // 0 if the policy's periods don't say what the pass deletes
	interval time.Duration
	parts    []part
}

// intervalOf returns the time between two passes over records with this period. chosen is [retention.Policy].Interval.
func intervalOf(period, chosen time.Duration) time.Duration {
	if chosen == 0 {
		chosen = min(max(period/defaultPasses, briefInterval), day)
	}
	return max(min(chosen, period/fewestPasses), shortestInterval)
}

// dutiesOf returns the passes that a policy asks for.
//
// Evidence is found by an index, so its pass is cheap, and comes with the most frequent one. Leftovers are rare, and only a scan
// finds them, so their passes come once in a period. Both come at least daily. The scan of steps reads a large table, so it follows
// a longer interval of the jobs.
func dutiesOf(p retention.Policy) []duty {
	var all []duty
	evidence := duty{kind: KindEvidence, interval: day, parts: []part{(*pruning).evidence}}
	var longest time.Duration
	for _, k := range kinds {
		period := k.period(p)
		if period == 0 {
			continue
		}
		interval := intervalOf(period, p.Interval)
		all = append(all, duty{kind: k.name, period: period, interval: interval, parts: k.parts})
		evidence.interval = min(evidence.interval, interval)
		longest = max(longest, period)
	}
	if p.Jobs > 0 {
		interval := max(min(p.Jobs, day), intervalOf(p.Jobs, p.Interval))
		all = append(all, duty{kind: kindSteps, interval: interval, parts: []part{(*pruning).steps}})
	}
	leftovers := duty{kind: kindLeftovers, interval: day, parts: leftoverParts}
	if longest > 0 {
		leftovers.interval = max(min(longest, day), shortestInterval)
	}
	return append(all, evidence, leftovers)
}

// pruneDue is a step of [retention.Run]. It claims the passes that are due, works on those that the handle holds, and stores how far
// it has come. If there is nothing to do, it reads the schedule, the time and the erasures, and writes at most once an hour.
func (p *pruning) pruneDue(ctx context.Context) (retention.Pruned, error) {
	select {
	case p.stepping <- struct{}{}:
		defer func() { <-p.stepping }()
	case <-ctx.Done():
		return retention.Pruned{}, &store.NotTakenError{Err: countersign.ContextError(ctx)}
	}
	s, err := readSchedule(ctx, p.db)
	if err != nil {
		return retention.Pruned{}, err
	}
	sh := shift{runner: p.runner, duties: dutiesOf(p.policy)}
	if sh.now, err = p.db.Now(ctx); err != nil {
		return retention.Pruned{}, err
	}
	p.pruned.Wait = time.Nanosecond // as long as there is work left
	p.pruned.Pass, _ = s.number(sh.duties)
	if resumed, err := p.resumeErasure(ctx, sh.now); err != nil || resumed {
		return p.pruned, err
	}
	if isChanged, _ := s.claim(sh); isChanged {
		s, sh.now, err = changeSchedule(ctx, p.Retention, lockPropertyIfFree, sh, func(s *schedule, sh shift) (isChanged bool) {
			isChanged, p.pruned.Begins = s.claim(sh)
			return isChanged
		})
		if errors.Is(err, errScheduleLocked) { // all processes see a pass become due, and the holder is probably claiming it
			return retention.Pruned{Pass: p.pruned.Pass, Ends: true, Wait: shortestInterval}, nil
		}
		if err != nil {
			return retention.Pruned{}, err
		}
	}
	p.pruned.Pass, _ = s.number(sh.duties)
	p.now = sh.now
	if moves, failure := p.workOn(ctx, s.held(sh)); len(moves) > 0 {
		s, sh.now, err = changeSchedule(ctx, p.Retention, schema.LockProperty, sh, func(s *schedule, sh shift) (isChanged bool) {
			for _, m := range moves {
				s.advance(m, sh.now)
			}
			s.confirm(sh)
			return true
		})
		if err := cmp.Or(failure, err); err != nil {
			return retention.Pruned{}, err
		}
	}
	if len(s.held(sh)) == 0 {
		p.pruned.Ends = true
		p.pruned.Wait = s.wait(sh)
	}
	return p.pruned, nil
}

// workOn goes through passes until one has done a step's worth of work, or has failed. It returns the moves up to that one.
func (p *pruning) workOn(ctx context.Context, moves []move) ([]move, error) {
	for i := range moves {
		m := &moves[i]
		p.next = m.from.Cursor
		if p.next.Part < 0 || p.next.Part >= len(m.duty.parts) { // another release has other parts
			p.next = newPart(p.next.Pass, 0)
		}
		p.passID = m.from.RunningSince.UnixMicro()
		isLast, err := p.runParts(ctx, m.duty.parts)
		if err != nil {
			return moves[:i+1], err
		}
		m.to = p.next
		m.isLast = isLast
		if !isLast || p.hasDeleted() {
			return moves[:i+1], nil
		}
	}
	return moves, nil
}

func readSchedule(ctx context.Context, r driver.Reader) (schedule, error) {
	value, err := txn.ReadProperty(ctx, r, schema.PropertyByName, scheduleProperty)
	return decodeSchedule(value), err
}

// changeSchedule calls change with the locked schedule and a new time, and returns both.
func changeSchedule(ctx context.Context, r *Retention, lock *table.Query[schema.PropertyRow], sh shift, change func(*schedule, shift) (isChanged bool)) (s schedule, now time.Time, err error) {
	err = r.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		before, err := lockSchedule(ctx, tx, lock)
		if err != nil {
			return err
		}
		if sh.now, err = tx.Now(ctx); err != nil {
			return err
		}
		s = decodeSchedule(before)
		if !change(&s, sh) {
			return nil
		}
		value, err := json.Marshal(s)
		if err != nil {
			return err
		}
		return txn.WriteProperty(ctx, tx, scheduleProperty, before, string(value))
	})
	return s, sh.now, err
}

var (
	lockPropertyIfFree = table.With(schema.LockProperty, table.SkipLocked)
	errScheduleLocked  = errors.New("engine: another process has locked the schedule of retention")
)

// lockSchedule returns the stored schedule, or "" if there is none. If lock has skipped it, the error is errScheduleLocked.
func lockSchedule(ctx context.Context, tx driver.Tx, lock *table.Query[schema.PropertyRow]) (string, error) {
	value, err := txn.ReadProperty(ctx, tx, lock, scheduleProperty)
	if err != nil || value != "" || !lock.Skip {
		return value, err
	}
	value, err = txn.ReadProperty(ctx, tx, schema.PropertyByName, scheduleProperty)
	if value != "" {
		return "", errScheduleLocked
	}
	return "", err
}

// ReleasePasses ends the leases that the handle has on scheduled passes. Their cursors stay.
func ReleasePasses(ctx context.Context, r *Retention) error {
	_, _, err := changeSchedule(ctx, r, schema.LockProperty, shift{runner: r.runner}, (*schedule).release)
	return err
}

// release ends the runner's leases, and reports whether it had any.
func (s *schedule) release(sh shift) (isChanged bool) {
	for i := range *s {
		if p := &(*s)[i]; p.isHeldBy(sh.runner) {
			p.Runner = ""
			p.LeaseEnd = sh.now
			isChanged = true
		}
	}
	return isChanged
}
