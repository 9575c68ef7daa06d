package engine

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

var (
	// What a claim must know of an occurrence before it chooses: not the payload.
	agenda        = occurrenceTable.query("queue_key trigger_id phase", "").show("queue_key number trigger_id phase at attempt priority order_key")
	latestLeases  = agenda.descending().show("queue_key number trigger_id phase at")
	firstOfOrder  = occurrenceTable.query("queue_key trigger_id order_key phase", "").show("queue_key number trigger_id order_key phase at")
	countLeases   = laneTable.setting("leases")
	laneIfNotHeld = lockLane.with(func(q *driver.Query) { q.Skip = true })
	lockPlace     = occurrenceTable.query("queue_key number", "").locked().with(func(q *driver.Query) { q.Skip = true }).show("queue_key number trigger_id phase at priority order_key")
	movePlace     = occurrenceTable.setting("trigger_id phase at order_key")
	takeIfNotHeld = occurrenceTable.query("queue_key number", "").locked().with(func(q *driver.Query) { q.Skip = true })
)

// A place in the agenda: a trigger in a queue.
type laneKey struct {
	queue   int64
	trigger string
}

func (k laneKey) compare(other laneKey) int {
	return cmp.Or(cmp.Compare(k.queue, other.queue), cmp.Compare(k.trigger, other.trigger))
}

// An occurrenceKey is the primary key of an occurrence.
type occurrenceKey struct {
	queue  int64
	number uint64
}

// unfinished are the phases from which occurrences are claimed.
var unfinished = []phase{ready, delayed, leased}

// A laneView is what a process knows of the triggers in some queues.
type laneView struct {
	scopes map[int64]countersign.Scope // of the queues
	lanes  []laneRow
}

// lanes returns the triggers in a queue, or in all queues of an event store. In the same query it reads
// what else the caller wants to know of them: add gets the triggers that are known, and returns the
// reads. If they are not the right ones, lanes reads again.
func (q *Queues) lanes(ctx context.Context, scope countersign.Scope, add func(laneView) []*driver.Read) (laneView, error) {
	q.cache.mu.Lock()
	known := q.cache.lanes[scope]
	q.cache.mu.Unlock()
	for {
		queues, lanes := queueByScope.find(queueRow{Scope: scope}), lanesOf.find()
		if !scope.Application && scope.Namespace == "" {
			queues = queuesIn.find(queueRow{Scope: scope})
		}
		for _, key := range slices.Sorted(maps.Keys(known.scopes)) {
			lanes.add(laneRow{Queue: key})
		}
		reads := []*driver.Read{&queues.Read, &lanes.Read}
		if add != nil {
			reads = append(reads, add(known)...)
		}
		if err := q.db.Read(ctx, reads...); err != nil {
			return laneView{}, err
		}
		found := laneView{scopes: map[int64]countersign.Scope{}, lanes: lanes.rows()}
		for row := range queues.each {
			found.scopes[row.Key] = row.Scope
		}
		same := maps.Equal(found.scopes, known.scopes) && slices.EqualFunc(found.lanes, known.lanes, func(a, b laneRow) bool { return a.key() == b.key() })
		if known = found; same {
			break
		}
	}
	if q.settlement == nil { // what a transaction has read may be rolled back
		q.cache.mu.Lock()
		defer q.cache.mu.Unlock()
		if len(q.cache.lanes) >= maxTriggers {
			clear(q.cache.lanes)
		}
		put(&q.cache.lanes, scope, known)
	}
	return known, nil
}

func (r laneRow) key() laneKey { return laneKey{r.Queue, r.Trigger} }

func (r *occurrenceRow) lane() laneKey { return laneKey{r.Queue, r.Trigger} }

// in returns the look-up for the trigger's occurrences in a phase.
func (r laneRow) in(p phase) occurrenceRow {
	return occurrenceRow{Queue: r.Queue, Item: itemOf(r.Trigger), phase: p}
}

// idlePause is how often a worker without work looks for more, if nobody tells it that there is some. With
// its looks at the schedules, it asks at most once a second.
const idlePause = 1100 * time.Millisecond

// busyPause is about how long a worker waits while another one claims from the same trigger. The
// pauses grow if that takes long.
const busyPause = 5 * time.Millisecond

// ClaimOccurrences implements [occurrence.Queue].
func (q *Queues) ClaimOccurrences(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	req.Max = max(req.Max, 1)
	q.host.OnRoom(q.shared.signals.wakeAll)
	link := jobhost.Connect(ctx, &q.host, cancellations{q, req})
	var waited time.Duration // for other workers that claim
	return untilFound(ctx, q.db, q.shared, queueNotice(req.Scope.EventStore), req.Wait, func() ([]occurrence.Claimed, time.Duration, error) {
		claimed, next, err := inTurn(ctx, q.shared, req.Scope.EventStore+"\x00"+req.Scope.Namespace, req.Wait, q.settlement != nil,
			func() ([]occurrence.Claimed, time.Duration, error) { return q.claim(ctx, req, link) })
		if len(claimed) == 0 {
			link.Withdraw(nil)
		}
		if !errors.Is(err, errLaneLocked) {
			waited = 0
			return claimed, next, err
		}
		next = min(next, idlePause, max(waited/4, busyPause/2+time.Duration(rand.Uint32())%busyPause))
		waited += next
		return nil, next, nil
	})
}

// errLaneLocked says that a claim found nothing, because others have locked the trigger or its first jobs.
var errLaneLocked = errors.New("engine: the trigger is locked")

// untilFound looks for work again and again, until there is some or the time is over. look also returns how
// long it takes until there is more.
func untilFound[T any](ctx context.Context, db driver.Driver, s *shared, notice string, wait time.Duration, look func() ([]T, time.Duration, error)) ([]T, error) {
	patience := time.Now().Add(wait)
	for {
		woken, leave := s.signals.listen(notice)
		found, next, err := look()
		if left := time.Until(patience); err == nil && len(found) == 0 && left > 0 {
			err = s.pause(ctx, db, woken, min(left, next))
			leave()
			if err == nil {
				continue
			}
		} else {
			leave()
		}
		return found, err
	}
}

// inTurn lets the workers or relays of this process that can wait look one after another. Otherwise
// many of them would look for the same work, and find each other's locks.
func inTurn[T any](ctx context.Context, s *shared, name string, wait time.Duration, joined bool, look func() ([]T, time.Duration, error)) ([]T, time.Duration, error) {
	if wait > 0 && !joined {
		unlock, err := s.claims.Lock(ctx, name, wait)
		if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
			return nil, 0, nil
		} else if err != nil {
			return nil, 0, err
		}
		defer unlock()
	}
	return look()
}

// pause waits until it is woken, or must look again.
func (s *shared) pause(ctx context.Context, db driver.Driver, woken <-chan struct{}, most time.Duration) error {
	every, err := db.Watch(ctx, s.heard)
	if err != nil {
		return err
	}
	timer := time.NewTimer(min(most, max(every, idlePause)))
	defer timer.Stop()
	select {
	case <-woken:
	case <-timer.C:
	case <-ctx.Done():
	}
	return store.CheckContext(ctx)
}

// dueLanes returns the triggers that have something to claim, without a transaction. next is how
// long it takes until another occurrence is due, or a lease ends.
func (q *Queues) dueLanes(ctx context.Context, req occurrence.ClaimOccurrences) (due []dueLane, next time.Duration, err error) {
	var heads, leases *reading[occurrenceRow]
	known, err := q.lanes(ctx, req.Scope, func(known laneView) []*driver.Read {
		heads, leases = agenda.find(), latestLeases.find()
		heads.Limit = 1
		for _, lane := range known.lanes {
			if len(req.Triggers) > 0 && !slices.Contains(req.Triggers, lane.Trigger) {
				continue
			}
			for _, p := range unfinished {
				heads.add(lane.in(p))
			}
			// A worker that polls a trigger at its limit needs no transaction to learn that.
			if limit := queuerules.WithDefaults(lane.Settings).LiveLeases; req.Wait > 0 && lane.Leases >= limit {
				leases.Limit = max(leases.Limit, limit)
				leases.add(lane.in(leased))
			}
		}
		return []*driver.Read{&heads.Read, &leases.Read}
	})
	if err != nil {
		return nil, 0, err
	}
	now, err := q.db.Now(ctx)
	if err != nil {
		return nil, 0, err
	}
	next = time.Hour
	phases, live := map[laneKey][]phase{}, map[laneKey]int{}
	attempts := map[laneKey]int{} // the most among the first due occurrences
	for row := range heads.each {
		if wait := time.UnixMicro(row.at).Sub(now); row.phase == ready || wait <= 0 {
			phases[row.lane()] = append(phases[row.lane()], row.phase)
			attempts[row.lane()] = max(attempts[row.lane()], row.Attempt)
		} else {
			next = min(next, wait)
		}
	}
	for row := range leases.each {
		if row.at > now.UnixMicro() {
			live[row.lane()]++
		}
	}
	for _, lane := range known.lanes {
		rule := queuerules.Lane{Settings: queuerules.WithDefaults(lane.Settings), Live: live[lane.key()]}
		// A full trigger can have something to quarantine: after a lease has ended, or its limit was lowered.
		mayQuarantine := attempts[lane.key()] >= rule.Settings.AttemptLimit || slices.Contains(phases[lane.key()], leased) || lane.Leases == countAgain
		if phases[lane.key()] != nil && (rule.HasRoom() || mayQuarantine && lane.Paused.At.IsZero()) {
			due = append(due, dueLane{lane, known.scopes[lane.Queue], phases[lane.key()]})
		}
	}
	return due, next, nil
}

// globalIDTag is a part of every [occurrence.Claimed].GlobalID, so it must never change.
const globalIDTag = "countersign/occurrence-global/v1"

// claim begins a transaction only if there is something to claim. next is that of dueLanes.
func (q *Queues) claim(ctx context.Context, req occurrence.ClaimOccurrences, link *jobhost.Link) (claimed []occurrence.Claimed, next time.Duration, err error) {
	lanes, next, err := q.dueLanes(ctx, req)
	if err != nil || len(lanes) == 0 {
		return nil, next, err
	}
	storeID, err := q.shared.storeID(ctx, q.db, q.settlement != nil)
	if err != nil {
		return nil, 0, err
	}
	most := len(lanes)
	if lanes[0].Queue != lanes[most-1].Queue { // triggers of many queues are taken in turns
		first := int(rand.Uint32() % uint32(len(lanes)))
		lanes, most = slices.Concat(lanes[first:], lanes[:first]), 64
	}
	asked := time.Now()
	var locked error
	for some := range slices.Chunk(lanes, most) {
		slices.SortFunc(some, func(a, b dueLane) int { return a.key().compare(b.key()) })
		var c *claim
		err := q.change(ctx, "claim", func(ctx context.Context, tx driver.Tx) error {
			c = newClaim(req, link, some)
			return c.carryOut(ctx, tx)
		})
		switch _, busy := errors.AsType[*store.BusyError](err); {
		case busy && req.Wait > 0:
			return nil, next, errLaneLocked
		case err != nil:
			return nil, 0, err
		case len(c.claimed) > 0:
			for i := range c.claimed {
				c.claimed[i].AskedAt = asked
				c.claimed[i].GlobalID = digest.Of(globalIDTag, storeID, c.claimed[i].ID)
			}
			return c.claimed, next, nil
		case c.skipped:
			locked = errLaneLocked
		}
		next = min(next, c.retry)
	}
	return nil, next, locked
}

func itemOf(trigger string) queuerules.Item {
	return queuerules.Item{Occurrence: occurrence.Occurrence{Trigger: trigger}}
}

// change runs body in a transaction of its own.
func (q *Queues) change(ctx context.Context, op string, body func(ctx context.Context, tx driver.Tx) error) error {
	return change(ctx, q.db, body, func(err error) error { return &occurrence.UnknownOutcomeError{Op: op, Err: err} })
}
