package claims

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const (
	firstWindow    = 100     // how many occurrences of a trigger a claim reads at first
	fullWindow     = 1_000   // at most, if it has found enough in other triggers
	greatestWindow = 100_000 // at most, otherwise
	mostPasses     = 8       // how often a claim picks again because others have locked its picks
	mostMoved      = 2_000   // how many delayed occurrences that are due a claim moves to the ready ones

	// A backlog that was not blocked when it was recorded is blocked in steps of about these sizes.
	mostBlocked           = 2_000 // in one transaction, so that other writers get their turn
	mostBlockedBesideWork = 200   // by a claim that has found a job
)

// A claim is a transaction that leases occurrences to a worker.
type claim struct {
	request       occurrence.ClaimOccurrences
	queueTriggers []*claimTrigger // in the order of their keys
	now           time.Time
	claimed       []occurrence.Claimed
	skipped       bool // other transactions have locked a trigger, or many of its occurrences
	blocked       int  // how many jobs it has blocked
	hasGivenUp    bool // so it has recorded a job

	link  *jobhost.Link // to the worker, or nil
	retry time.Duration // after which something that was passed over can be free without a notice
}

// A dueTrigger is a trigger in a queue that has something to claim.
type dueTrigger struct {
	schema.QueueTriggerRow
	scope  countersign.Scope
	phases []schema.Phase // in which something is due
	floors floors
}

// A claimTrigger is what a claim knows about one trigger.
type claimTrigger struct {
	dueTrigger
	rule   queuerules.Lane
	window int                             // how many occurrences are read in each phase
	seen   map[uint64]schema.DueIndexEntry // the candidates, by number
	passed map[uint64]bool                 // candidates that another transaction has locked or changed
	stored int                             // the bound of the leases, as the trigger's row has it

	// firstWaiting has the number of the first waiting job with each order key of the candidates.
	firstWaiting map[string]uint64

	// cut has the last candidate of each phase that has filled the window.
	cut map[schema.Phase]queuerules.Candidate

	// These join a trigger and the one that compensates for its jobs, if the claim has both: see giveup_claim.go.
	compensated, compensating *claimTrigger
}

func newClaim(req occurrence.ClaimOccurrences, link *jobhost.Link, queueTriggers []dueTrigger) *claim {
	c := &claim{request: req, link: link, retry: time.Hour}
	for _, due := range queueTriggers {
		c.queueTriggers = append(c.queueTriggers, c.newTrigger(due))
	}
	c.addCompensated()
	return c
}

func (c *claim) newTrigger(due dueTrigger) *claimTrigger {
	return &claimTrigger{dueTrigger: due, window: max(firstWindow, c.request.Max), passed: map[uint64]bool{}}
}

// queueTrigger returns the trigger of an occurrence, or nil if this claim has not locked it.
func (c *claim) queueTrigger(key schema.QueueTriggerKey) *claimTrigger {
	if i, ok := slices.BinarySearchFunc(c.queueTriggers, key, func(l *claimTrigger, key schema.QueueTriggerKey) int { return l.Key().Compare(key) }); ok {
		return c.queueTriggers[i]
	}
	return nil
}

func (c *claim) execute(ctx context.Context, tx driver.Tx) error {
	var after *queuerules.Candidate
	for first, passes := true, 0; len(c.claimed) < c.request.Max; first = false {
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		c.now = eventrules.Microseconds(now)
		if err := c.readCandidates(ctx, tx); err != nil {
			return err
		}
		if first && slices.ContainsFunc(c.queueTriggers, (*claimTrigger).hasManyDelayed) {
			if err := c.moveDelayed(ctx, tx); err != nil {
				return err
			}
			continue
		}
		var rules []*queuerules.Lane
		for _, l := range c.queueTriggers {
			rules = append(rules, &l.rule)
		}
		c.withdrawUnclaimed()
		picks := queuerules.DecideClaim(rules, c.request.Max-len(c.claimed), after)
		lookAgain, err := c.lookFurther(ctx, tx, picks)
		if err != nil {
			return err
		}
		if lookAgain {
			continue
		}
		before := len(c.claimed)
		passed, err := c.take(ctx, tx, picks)
		if err != nil || len(c.claimed)-before == len(picks) {
			return err
		}
		switch last := picks[len(picks)-1]; {
		case passed && passes == mostPasses:
			c.skipped = true
			return nil
		case passed:
			passes++
			if err := c.passOverLocked(ctx, tx); err != nil {
				return err
			}
		case last.Quarantine && last.OrderKey != "": // see DecideClaim
			after = &last.Candidate
		}
	}
	return nil
}

// admit asks whether a candidate may run beside the other jobs of the worker's process.
func (c *claim) admit(l *claimTrigger, candidate queuerules.Candidate) bool {
	risk := jobhost.Ordinary
	if l.seen[candidate.Number].Phase == schema.Leased {
		risk = jobhost.RiskOfTakeover(candidate.Attempt, l.rule.Settings.AttemptLimit)
	}
	admitted := c.link.Admit(jobhost.Job{Scope: l.scope, Number: candidate.Number}, risk, c.request.Lease)
	if !admitted {
		c.retry = min(c.retry, jobhost.AskAgain)
	}
	return admitted
}

// withdrawUnclaimed undoes admit for earlier picks that were not taken, or were rolled back.
func (c *claim) withdrawUnclaimed() {
	keep := map[jobhost.Job]bool{}
	for _, o := range c.claimed {
		keep[jobhost.Job{Scope: o.Scope, Number: o.Number}] = true
	}
	c.link.Withdraw(keep)
}

// lookFurther prepares another look at each trigger that has room, and whose unread occurrences could be among the picks. It
// reports whether there is one. It blocks the jobs that are in the way, so that no later claim reads them. If there are none,
// it widens the window.
func (c *claim) lookFurther(ctx context.Context, tx driver.Tx, picks []queuerules.Pick) (bool, error) {
	hasWork := len(picks) > 0 || len(c.claimed) > 0
	if c.link.IsExclusive() || c.blocked >= mostBlocked || hasWork && c.blocked >= mostBlockedBesideWork {
		return false, nil
	}
	n := len(picks)
	enough := n >= c.request.Max-len(c.claimed) || n > 0 && picks[n-1].Quarantine
	most := greatestWindow
	if enough {
		most = fullWindow
	}
	lookAgain := false
	for _, l := range c.queueTriggers {
		last, isCut := l.cut[schema.Ready]
		needsMore := len(l.cut) > 0 && l.rule.HasRoom() && (!enough || isCut && last.Compare(picks[n-1].Candidate) < 0)
		isRestOfBacklog := c.blocked > 0 && len(l.cut) == 0
		if !needsMore && !isRestOfBacklog {
			continue
		}
		blocked, err := blockCandidates(ctx, tx, l)
		if err != nil {
			return false, err
		}
		c.blocked += blocked
		if !needsMore {
			continue
		}
		canWiden := l.window < most && (blocked < l.window/2 || !hasWork && l.window < fullWindow)
		if canWiden {
			l.window = min(8*l.window, most)
		}
		lookAgain = lookAgain || canWiden || blocked > 0
	}
	return lookAgain, nil
}

func (l *claimTrigger) hasManyDelayed() bool {
	_, cut := l.cut[schema.Delayed]
	return cut
}

// moveDelayed moves delayed work that is due to the ready work, which is ordered by priority. That
// is needed only if there is more of it than a claim reads.
func (c *claim) moveDelayed(ctx context.Context, tx driver.Tx) error {
	due := jobqueue.DueIndex.Find()
	moved := schema.OccurrenceTable.Update(jobqueue.MoveEntry)
	due.Limit = mostMoved
	for _, l := range c.queueTriggers {
		if l.hasManyDelayed() {
			due.Add(l.In(schema.Delayed))
			l.phases = jobqueue.Unfinished
		}
	}
	if err := tx.Read(ctx, &due.Read); err != nil {
		return err
	}
	held := jobqueue.LockEntryIfFree.Find(due.Rows()...)
	if err := tx.Read(ctx, &held.Read); err != nil {
		return err
	}
	for row := range held.Each {
		if row.Phase == schema.Delayed && row.At <= c.now.UnixMicro() {
			row.SetReady(c.request.Scope.EventStore, false)
			moved.Add(row)
		}
	}
	return tx.Write(ctx, moved.Write)
}

// readCandidates locks the triggers, and reads the beginning of what is due.
func (c *claim) readCandidates(ctx context.Context, tx driver.Tx) error {
	locked := jobqueue.LockQueueTrigger.Find()
	if c.request.Wait > 0 { // a caller that can wait tries again later, and keeps no connection meanwhile
		locked = queueTriggerIfNotHeld.Find()
	}
	compensated := c.findCompensated()
	reads := []*driver.Read{&locked.Read, &compensated.Read}
	windows := map[int]*table.Read[schema.OccurrenceRow]{}
	for _, l := range c.queueTriggers {
		locked.Add(l.QueueTriggerRow)
		if windows[l.window] == nil {
			read := dueBehind.Find()
			read.Limit = l.window
			windows[l.window] = read
			reads = append(reads, &read.Read)
		}
		for _, p := range l.phases {
			windows[l.window].Add(l.floors.lookUp(l.QueueTriggerRow, p))
		}
	}
	if err := tx.Read(ctx, reads...); err != nil {
		return err
	}
	held := map[*claimTrigger]bool{}
	defined := schema.QueueTriggerTable.Put()
	for row := range locked.Each {
		if lacksDefinition(row, c.request) {
			row = withDefinition(row, c.request.Definitions[row.Trigger], c.now)
			defined.Add(row)
		}
		l := c.queueTrigger(row.Key())
		l.QueueTriggerRow = row
		l.stored = row.Leases
		l.firstWaiting = map[string]uint64{}
		l.seen = map[uint64]schema.DueIndexEntry{}
		l.cut = map[schema.Phase]queuerules.Candidate{}
		l.rule = queuerules.Lane{Settings: queuerules.WithDefaults(row.Settings), Live: row.Leases, LiveKeys: map[string]bool{}, FirstOf: map[string]uint64{}}
		l.rule.Admit = func(candidate queuerules.Candidate) bool { return c.admit(l, candidate) }
		var untilToken time.Duration
		l.rule.Tokens, untilToken = row.Bucket().Tokens(c.now)
		if untilToken > 0 {
			c.retry = min(c.retry, untilToken)
		}
		held[l] = true
	}
	if defined.Rows.Len() > 0 {
		if err := tx.Write(ctx, defined.Write); err != nil {
			return err
		}
	}
	c.dropMissing(compensated)
	c.skipped = c.skipped || len(held) < len(c.queueTriggers)
	c.queueTriggers = slices.DeleteFunc(c.queueTriggers, func(l *claimTrigger) bool {
		return !held[l] || (l.compensated != nil && !held[l.compensated])
	})
	c.shareLimits()
	for _, read := range windows {
		c.addCandidates(read)
	}
	return c.readLimits(ctx, tx)
}

func (c *claim) addCandidates(read *table.Read[schema.OccurrenceRow]) {
	type lookUp struct {
		queueTrigger *claimTrigger
		phase        schema.Phase
	}
	found := map[lookUp]int{}
	for row := range read.Each {
		l := c.queueTrigger(row.QueueTrigger())
		if l == nil || row.IsBlocked() || row.Phase != schema.Ready && row.At > c.now.UnixMicro() {
			continue
		}
		candidate := queuerules.Candidate{Number: row.Number, Priority: row.Priority, OrderKey: row.OrderKey, Attempt: row.CountedAttempts()}
		candidate.IsCompensation = l.compensated != nil
		of := lookUp{l, row.Phase}
		found[of]++
		if found[of] == l.window {
			l.cut[row.Phase] = candidate
		}
		if !l.passed[row.Number] {
			l.rule.Candidates = append(l.rule.Candidates, candidate)
			l.seen[row.Number] = row.Entry()
		}
	}
}

// readLimits reads what can keep a candidate from being claimed: the first occurrence of its order
// key, and the live leases of its trigger. The row of a trigger has an upper bound of its leases,
// which grows with every claim. Leases are counted only if that bound is near the limit.
// That read has no limit: ended leases that were passed over count too, and MongoDB then finds
// the cancelled jobs with the same query.
func (c *claim) readLimits(ctx context.Context, tx driver.Tx) error {
	leases := leasesBehind.Find()
	firsts := jobqueue.FirstOfOrder.Find()
	firsts.Limit = 1
	held := jobqueue.HeldOfTrigger.Find()
	compensations := findCompensations()
	counted := map[*claimTrigger]bool{}
	for _, l := range c.queueTriggers {
		if l.Leases+c.request.Max > l.rule.Settings.LiveLeases {
			l.Leases = 0
			l.rule.Live = 0
			leases.Add(l.floors.lookUp(l.QueueTriggerRow, schema.Leased))
			counted[l] = true
		}
		keys := l.orderKeys()
		jobqueue.AddOrderKeys(firsts, l.QueueTriggerRow, keys)
		if counted[l] || len(keys) > 0 {
			held.Add(l.HeldAt(c.now))
			compensations.add(l, counted[l], keys, c.now)
		}
	}
	reads := append([]*driver.Read{&leases.Read, &firsts.Read, &held.Read}, compensations.reads()...)
	if err := tx.Read(ctx, reads...); err != nil {
		return err
	}
	for row := range held.Each {
		l := c.queueTrigger(row.QueueTrigger())
		c.countCancelled(l, row, counted[l])
	}
	for row := range leases.Each {
		c.countLease(c.queueTrigger(row.QueueTrigger()), row)
	}
	for row := range firsts.Each {
		l := c.queueTrigger(row.QueueTrigger())
		if first, ok := l.firstWaiting[row.OrderKey]; row.Phase != schema.Leased && (!ok || row.Number < first) {
			l.firstWaiting[row.OrderKey] = row.Number
		}
		rule := &l.rule
		if first, ok := rule.FirstOf[row.OrderKey]; !ok || row.Number < first {
			rule.FirstOf[row.OrderKey] = row.Number
		}
		if row.Phase == schema.Leased && row.At > c.now.UnixMicro() {
			rule.LiveKeys[row.OrderKey] = true
		}
	}
	c.countCompensations(compensations, counted)
	return nil
}

// orderKeys returns the order keys of the trigger's candidates, and of those that compensate for its jobs.
func (l *claimTrigger) orderKeys() (keys []string) {
	candidates := l.rule.Candidates
	if l.compensating != nil {
		candidates = slices.Concat(candidates, l.compensating.rule.Candidates)
	}
	seen := map[string]bool{"": true}
	for _, candidate := range candidates {
		if !seen[candidate.OrderKey] {
			seen[candidate.OrderKey] = true
			keys = append(keys, candidate.OrderKey)
		}
	}
	return keys
}

func (c *claim) countLease(l *claimTrigger, row schema.OccurrenceRow) {
	l.Leases++ // also a lease that has ended: it can be renewed
	end := time.UnixMicro(row.At)
	mayBeRenewed := l.passed[row.Number] && c.now.Sub(end) < renewalGrace
	if end.After(c.now) || mayBeRenewed {
		l.rule.Live++
	}
}

func (c *claim) countCancelled(l *claimTrigger, row schema.OccurrenceRow, counted bool) {
	if row.IsHeld() {
		l.addHeld(row, counted)
		c.retry = min(c.retry, time.UnixMicro(row.At).Sub(c.now))
	}
}

// renewalGrace is how long a lease that has ended still counts against its trigger's limit, while
// another transaction has locked it. That transaction may be renewing it.
const renewalGrace = time.Second

// take locks what was picked, and leases or quarantines it. It passes over what another transaction
// has locked or changed.
func (c *claim) take(ctx context.Context, tx driver.Tx, picks []queuerules.Pick) (passed bool, err error) {
	queueTriggers := map[*queuerules.Lane]*claimTrigger{}
	for _, l := range c.queueTriggers {
		queueTriggers[&l.rule] = l
	}
	locked := takeIfNotHeld.Find()
	for _, p := range picks {
		locked.Add(schema.OccurrenceRowAt(queueTriggers[p.Lane].Queue, p.Number))
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return false, err
	}
	found := make(map[jobqueue.JobKey]int, len(picks))
	for i := range locked.Found.Len() {
		row := locked.Row(i)
		found[jobqueue.KeyOf(row)] = i
	}
	moved := schema.OccurrenceTable.Update(jobqueue.MoveOccurrence)
	counts := schema.QueueTriggerTable.Update(countLeases)
	rates := schema.QueueTriggerTable.Update(takeTokens)
	table.Grow(&moved.Write, len(found))
	added := map[*claimTrigger]int{}
	var ended []schema.OccurrenceRow
	var failed []jobqueue.FailedJob
	c.claimed = slices.Grow(c.claimed, len(found))
	for _, p := range picks {
		l := queueTriggers[p.Lane]
		var row schema.OccurrenceRow
		if i, ok := found[jobqueue.JobKey{Queue: l.Queue, Number: p.Number}]; ok {
			row = locked.Row(i)
		}
		switch {
		case row.Entry() != l.seen[p.Number]:
			l.passed[p.Number] = true
			passed = true
		case p.Quarantine || !row.GivenUpAt.IsZero(): // older releases let an operator retry such a job
			exhausted := queuerules.Exhaust(row.ToItem(l.scope), c.now)
			moved.Add(schema.NewOccurrenceRow(l.Queue, exhausted, c.now))
			if jobqueue.NeedsGivingUp(exhausted, l.QueueTriggerRow) {
				failed = append(failed, jobqueue.FailedJob{Queue: l.Queue, Item: exhausted})
			}
			ended = append(ended, row)
			l.phases = jobqueue.Unfinished // its successor becomes ready
		default:
			i := queuerules.Claim(row.ToItem(l.scope), c.request, c.now)
			moved.Add(schema.NewOccurrenceRow(l.Queue, i, c.now))
			c.claimed = append(c.claimed, claimedOf(i))
			added[l]++
			if l.compensated != nil {
				added[l.compensated]++
			}
		}
	}
	for _, l := range c.queueTriggers {
		l.Leases += added[l]
		switch {
		case added[l] == 0:
		case l.RateLimit.Count > 0:
			l.RateAt = l.Bucket().Take(added[l], c.now)
			rates.Add(l.QueueTriggerRow)
		case l.Leases != l.stored: // each write leaves a version of the row that later claims may have to pass
			counts.Add(l.QueueTriggerRow)
		}
	}
	if err := tx.Write(ctx, moved.Write, counts.Write, rates.Write); err != nil {
		return false, err
	}
	c.hasGivenUp = c.hasGivenUp || len(failed) > 0
	if err := jobqueue.GiveUp(ctx, tx, failed, c.now); err != nil {
		return false, err
	}
	return passed, jobqueue.UnblockSuccessors(ctx, tx, c.request.Scope.EventStore, ended)
}

// passOverLocked finds out with one read which of the next candidates are locked, too. Otherwise
// a claim could need one round for each.
func (c *claim) passOverLocked(ctx context.Context, tx driver.Tx) error {
	free := jobqueue.LockEntryIfFree.Find()
	for _, l := range c.queueTriggers {
		if len(l.passed) == 0 {
			continue
		}
		for _, next := range l.rule.Candidates[:min(len(l.rule.Candidates), fullWindow)] {
			l.passed[next.Number] = true
			free.Add(schema.OccurrenceRowAt(l.Queue, next.Number))
		}
	}
	if err := tx.Read(ctx, &free.Read); err != nil {
		return err
	}
	for row := range free.Each {
		if l := c.queueTrigger(row.QueueTrigger()); l != nil {
			delete(l.passed, row.Number)
		}
	}
	return nil
}

func claimedOf(i queuerules.Item) occurrence.Claimed {
	return occurrence.Claimed{
		Lease: occurrence.Lease{ID: i.ID, Epoch: i.Epoch, Worker: i.Worker, Number: i.Number},
		Scope: i.Scope, Trigger: i.Trigger, IdempotencyID: i.IdempotencyID, Kind: i.Kind,
		Payload: i.Payload, Revision: i.Revision, Attempt: i.Attempt, UncountedAttempts: i.UncountedAttempts, Cause: i.Cause, Trace: i.Trace,
		RecordedAt: i.RecordedAt, NotBefore: i.NotBefore, LeaseUntil: i.LeaseUntil,
	}
}
