package claims

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// busyPause is about how long a worker waits while another one claims from the same trigger. The
// pauses grow if that takes long.
const busyPause = 5 * time.Millisecond

// A Claimer carries out the claims of one handle. Don't copy it after its first use.
type Claimer struct {
	handle      *txn.Handle
	cache       *Cache
	views       *jobqueue.Views
	countDue    DueCounter
	host        jobhost.Host // the jobs that workers run on this handle
	definitions definitionSweep
}

// New returns the claimer of a handle.
func New(h *txn.Handle, cache *Cache, views *jobqueue.Views, countDue DueCounter) Claimer {
	return Claimer{handle: h, cache: cache, views: views, countDue: countDue}
}

// Claim is [occurrence.Queue.ClaimOccurrences] for a checked request.
func (cl *Claimer) Claim(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	req.Max = max(req.Max, 1)
	cl.host.OnRoom(cl.handle.Shared.Signals.WakeAll)
	link := port.MarksOf(ctx).Link.Connect(&cl.host, cancellations{cl, req})
	link.OfferBacklogs(backlogs{cl, req})
	var waited time.Duration // for other workers that claim
	return txn.UntilFound(ctx, cl.handle.DB, cl.handle.Shared, jobqueue.Notice(req.Scope.EventStore), req.Wait, func() ([]occurrence.Claimed, time.Duration, error) {
		claimed, next, err := txn.InTurn(ctx, cl.handle.Shared, req.Scope.EventStore+"\x00"+req.Scope.Namespace, req.Wait, cl.handle.Settlement != nil,
			func() ([]occurrence.Claimed, time.Duration, error) { return cl.claim(ctx, req, link) })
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

// claim looks for due jobs until it has leased some, or has looked everywhere. It begins a transaction only if something is due.
// next is how long it takes until another job is due, or a lease ends.
func (cl *Claimer) claim(ctx context.Context, req occurrence.ClaimOccurrences, link *jobhost.Link) (claimed []occurrence.Claimed, next time.Duration, err error) {
	state := cl.stateOf(req.Scope)
	if err := cl.sweepWhileBusy(ctx, state); err != nil {
		return nil, 0, err
	}
	if _, err := cl.sweepGiveUps(ctx, req, state, false); err != nil {
		return nil, 0, err
	}
	for {
		claimed, next, err = cl.claimDue(ctx, req, link, state)
		if len(claimed) > 0 || err != nil && !errors.Is(err, errTriggerLocked) {
			return claimed, next, err
		}
		lookAgain, sweepErr := cl.sweepWhileIdle(ctx, state)
		if sweepErr != nil {
			return nil, 0, sweepErr
		}
		hasGivenUp, sweepErr := cl.sweepGiveUps(ctx, req, state, true)
		if sweepErr != nil {
			return nil, 0, sweepErr
		}
		hasMoreQueues, sweepErr := cl.sweepDefinitions(ctx, req)
		if sweepErr != nil {
			return nil, 0, sweepErr
		}
		if !lookAgain && !hasGivenUp && !hasMoreQueues {
			return nil, next, err
		}
	}
}

// claimDue is claim without the sweep.
func (cl *Claimer) claimDue(ctx context.Context, req occurrence.ClaimOccurrences, link *jobhost.Link, state *scopeState) ([]occurrence.Claimed, time.Duration, error) {
	if claimed, err := cl.claimLaterTurn(ctx, req, link, state); len(claimed) > 0 || err != nil {
		return claimed, time.Hour, err
	}
	search := newSearch(cl, req, state)
	var locked error
	for !search.isDone {
		due, err := search.nextTriggers(ctx)
		if err != nil {
			return nil, 0, err
		}
		turns := cl.inTurns(due)
		for i, some := range turns {
			c, err := cl.lease(ctx, req, link, some)
			switch _, busy := errors.AsType[*store.BusyError](err); {
			case busy && req.Wait > 0:
				return nil, search.next, errTriggerLocked
			case err != nil:
				return nil, 0, err
			case len(c.claimed) > 0:
				state.update(req.Triggers, func(m *claimMemory) { m.times.claimed += len(c.claimed) })
				cl.keepLaterTurns(req, state, turns[i+1:])
				return c.claimed, search.next, nil
			case c.hasGivenUp:
				search = newSearch(cl, req, state)
			case c.skipped:
				locked = errTriggerLocked
			}
			search.next = min(search.next, c.retry)
		}
	}
	return nil, search.next, locked
}
