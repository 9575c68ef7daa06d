package jobs

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	// What a claim must know of an occurrence before it chooses: not the payload.
	dueIndex              = schema.OccurrenceTable.Query("queue_key trigger_id phase", "").Show("queue_key number trigger_id phase at attempt priority order_key")
	latestLeases          = dueIndex.Reversed().Show("queue_key number trigger_id phase at")
	firstOfOrder          = schema.OccurrenceTable.Query("queue_key trigger_id order_key phase", "").Show("queue_key number trigger_id order_key phase at")
	countLeases           = schema.QueueTriggerTable.Setting("leases")
	queueTriggerIfNotHeld = lockQueueTrigger.With(func(q *driver.Query) { q.Skip = true })
	lockPlace             = schema.OccurrenceTable.Query("queue_key number", "").Locked().With(func(q *driver.Query) { q.Skip = true }).Show("queue_key number trigger_id phase at priority order_key")
	movePlace             = schema.OccurrenceTable.Setting("trigger_id phase at order_key")
	takeIfNotHeld         = schema.OccurrenceTable.Query("queue_key number", "").Locked().With(func(q *driver.Query) { q.Skip = true })
)

// An occurrenceKey is the primary key of an occurrence.
type occurrenceKey struct {
	queue  int64
	number uint64
}

// unfinished are the phases from which occurrences are claimed.
var unfinished = []schema.Phase{schema.Ready, schema.Delayed, schema.Leased}

// busyPause is about how long a worker waits while another one claims from the same trigger. The
// pauses grow if that takes long.
const busyPause = 5 * time.Millisecond

// ClaimOccurrences implements [occurrence.Queue].
func (q *Queues) ClaimOccurrences(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	req.Max = max(req.Max, 1)
	q.host.OnRoom(q.shared.Signals.WakeAll)
	link := jobhost.Connect(ctx, &q.host, cancellations{q, req})
	var waited time.Duration // for other workers that claim
	return txn.UntilFound(ctx, q.db, q.shared, queueNotice(req.Scope.EventStore), req.Wait, func() ([]occurrence.Claimed, time.Duration, error) {
		claimed, next, err := txn.InTurn(ctx, q.shared, req.Scope.EventStore+"\x00"+req.Scope.Namespace, req.Wait, q.settlement != nil,
			func() ([]occurrence.Claimed, time.Duration, error) { return q.claim(ctx, req, link) })
		if len(claimed) == 0 {
			link.Withdraw(nil)
		}
		if !errors.Is(err, errTriggerLocked) {
			waited = 0
			return claimed, next, err
		}
		next = min(next, txn.IdlePause, max(waited/4, busyPause/2+time.Duration(rand.Uint32())%busyPause))
		waited += next
		return nil, next, nil
	})
}

// errTriggerLocked says that a claim found nothing, because others have locked the trigger or its first jobs.
var errTriggerLocked = errors.New("engine: the trigger is locked")

// dueTriggers returns the triggers that have something to claim, without a transaction. next is how
// long it takes until another occurrence is due, or a lease ends.
func (q *Queues) dueTriggers(ctx context.Context, req occurrence.ClaimOccurrences) (due []dueTrigger, next time.Duration, err error) {
	var heads, leases *table.Read[schema.OccurrenceRow]
	known, err := q.readQueueTriggers(ctx, req.Scope, func(known queueView) []*driver.Read {
		heads = dueIndex.Find()
		leases = latestLeases.Find()
		heads.Limit = 1
		for _, queueTrigger := range known.queueTriggers {
			if len(req.Triggers) > 0 && !slices.Contains(req.Triggers, queueTrigger.Trigger) {
				continue
			}
			for _, p := range unfinished {
				heads.Add(queueTrigger.In(p))
			}
			// A worker that polls a trigger at its limit needs no transaction to learn that.
			if limit := queuerules.WithDefaults(queueTrigger.Settings).LiveLeases; req.Wait > 0 && queueTrigger.Leases >= limit {
				leases.Limit = max(leases.Limit, limit)
				leases.Add(queueTrigger.In(schema.Leased))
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
	phases := map[schema.QueueTriggerKey][]schema.Phase{}
	live := map[schema.QueueTriggerKey]int{}
	attempts := map[schema.QueueTriggerKey]int{} // the most among the first due occurrences
	for row := range heads.Each {
		if wait := time.UnixMicro(row.At).Sub(now); row.Phase == schema.Ready || wait <= 0 {
			phases[row.QueueTrigger()] = append(phases[row.QueueTrigger()], row.Phase)
			attempts[row.QueueTrigger()] = max(attempts[row.QueueTrigger()], row.Attempt)
		} else {
			next = min(next, wait)
		}
	}
	for row := range leases.Each {
		if row.At > now.UnixMicro() {
			live[row.QueueTrigger()]++
		}
	}
	for _, queueTrigger := range known.queueTriggers {
		rule := queuerules.Lane{Settings: queuerules.WithDefaults(queueTrigger.Settings), Live: live[queueTrigger.Key()]}
		// A full trigger can have something to quarantine: after a lease has ended, or its limit was lowered.
		mayQuarantine := attempts[queueTrigger.Key()] >= rule.Settings.AttemptLimit || slices.Contains(phases[queueTrigger.Key()], schema.Leased) || queueTrigger.Leases == countAgain
		if phases[queueTrigger.Key()] != nil && (rule.HasRoom() || mayQuarantine && queueTrigger.Paused.At.IsZero()) {
			due = append(due, dueTrigger{queueTrigger, known.scopes[queueTrigger.Queue], phases[queueTrigger.Key()]})
		}
	}
	return due, next, nil
}

// globalIDTag is a part of every [occurrence.Claimed].GlobalID, so it must never change.
const globalIDTag = "countersign/occurrence-global/v1"

// claim begins a transaction only if there is something to claim. next is that of dueTriggers.
func (q *Queues) claim(ctx context.Context, req occurrence.ClaimOccurrences, link *jobhost.Link) (claimed []occurrence.Claimed, next time.Duration, err error) {
	queueTriggers, next, err := q.dueTriggers(ctx, req)
	if err != nil || len(queueTriggers) == 0 {
		return nil, next, err
	}
	storeID, err := q.shared.StoreID(ctx, q.db, q.settlement != nil)
	if err != nil {
		return nil, 0, err
	}
	most := len(queueTriggers)
	if queueTriggers[0].Queue != queueTriggers[most-1].Queue { // triggers of many queues are taken in turns
		first := int(rand.Uint32() % uint32(len(queueTriggers)))
		queueTriggers = slices.Concat(queueTriggers[first:], queueTriggers[:first])
		most = 64
	}
	asked := time.Now()
	var locked error
	for some := range slices.Chunk(queueTriggers, most) {
		slices.SortFunc(some, func(a, b dueTrigger) int { return a.Key().Compare(b.Key()) })
		var c *claim
		err := q.change(ctx, "claim", func(ctx context.Context, tx driver.Tx) error {
			c = newClaim(req, link, some)
			return c.execute(ctx, tx)
		})
		switch _, busy := errors.AsType[*store.BusyError](err); {
		case busy && req.Wait > 0:
			return nil, next, errTriggerLocked
		case err != nil:
			return nil, 0, err
		case len(c.claimed) > 0:
			for i := range c.claimed {
				c.claimed[i].AskedAt = asked
				c.claimed[i].GlobalID = digest.Of(globalIDTag, storeID, c.claimed[i].ID)
			}
			return c.claimed, next, nil
		case c.skipped:
			locked = errTriggerLocked
		}
		next = min(next, c.retry)
	}
	return nil, next, locked
}
