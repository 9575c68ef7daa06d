package projection

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/internal/feedheads"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

const (
	// entityPageOwners bounds the transaction of a page, which writes at most 2 MiB and runs no user's code.
	entityPageOwners = 128

	// maxShortBacklog is the number of records above which an owner is worth a transaction of its own.
	maxShortBacklog = 50

	maxComputeTime = 100 * time.Millisecond // how long a page waits for the user's function
	slowPause      = 2 * time.Second        // how long there are no pages after the function was too slow for one
)

// An entityPager is the [pager] of [New]. Its users have not asked for pages, so a function that is slow or hangs must
// hold up the other owners no more than it does in deliveries:
//
//   - A page computes its owners concurrently, before its transaction, and saves those that are done in time.
//   - A computation that is still running is handed over to the owner's delivery, which waits for its result. So the
//     function never runs twice at once for an owner, and the observer treats the owner like any slow delivery.
//   - If a page could not even start all its owners in time, deliveries do the work for a while.
type entityPager struct {
	batches checkpoints.Store
	name    string
	facts   FactFunc
	logger  *slog.Logger

	pausedUntil time.Time
	handedOver  sync.Map // of *computation, by owner
}

// A computation is one run of the user's function over the backlog of an owner.
type computation struct {
	done   chan struct{} // closed when the other fields are final
	change checkpoints.Change
	err    error
}

func (*entityPager) maxOwners() int { return entityPageOwners }

// applyOwners implements [pager], with one page.
func (p *entityPager) applyOwners(
	ctx context.Context, owners []string, heads feedheads.Heads, fence uint64, concurrency int,
) map[string]outcome {
	if len(owners) == 1 || time.Now().Before(p.pausedUntil) { // a page of one saves nothing
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, eventlog.DefaultDeliveryTimeout)
	defer cancel()
	read := checkpoints.ReadBacklogs{Projection: p.name, Owners: owners, Heads: heads, WithEntries: true}
	outcomes, err := p.applyPage(ctx, read, fence, concurrency)
	if err != nil {
		logFailedPage(ctx, p.logger, err)
		return nil
	}
	return outcomes
}

func (p *entityPager) applyPage(
	ctx context.Context, read checkpoints.ReadBacklogs, fence uint64, concurrency int,
) (map[string]outcome, error) {
	backlogs, err := p.batches.ReadBacklogs(ctx, read)
	if err != nil {
		return nil, err
	}
	outcomes := make(map[string]outcome, len(backlogs))
	var changes []checkpoints.Change
	var short []*checkpoints.Backlog
	for _, b := range backlogs {
		_, isHandedOver := p.handedOver.Load(b.Head.Owner) // under an earlier lease
		switch {
		case isHandedOver || b.Head.Erased || b.CountRecords() > maxShortBacklog:
			outcomes[b.Head.Owner] = needsDelivery
		case b.Checkpoint.Through >= b.Head.Position:
			outcomes[b.Head.Owner] = applied
		case b.Head.Mode != durable.EventHistory:
			changes = append(changes, b.ChangeTo(proof.Checkpoint{Through: b.Head.Position}))
		default:
			short = append(short, b)
		}
	}
	if err := p.batches.ReadRecords(ctx, short, maxShortBacklog); err != nil {
		return nil, err
	}
	short = slices.DeleteFunc(short, func(b *checkpoints.Backlog) bool { return uint64(len(b.Records)) < b.CountRecords() })
	for _, c := range p.computeAll(ctx, short, concurrency) {
		switch {
		case !c.isDone() || sizeOf(c.change.Checkpoint) > checkpoints.MaxUnpagedBytes:
			p.handedOver.Store(c.change.Owner, c)
		case c.err == nil:
			changes = append(changes, c.change)
		}
	}
	for _, change := range changes {
		outcomes[change.Owner] = applied
	}
	return outcomes, p.batches.SaveCheckpoints(ctx, p.name, fence, changes)
}

// computeAll returns the computations that it has started, when all have ended or the page's time is up.
func (p *entityPager) computeAll(ctx context.Context, backlogs []*checkpoints.Backlog, concurrency int) []*computation {
	timeUp, stopTimer := timer.Start(maxComputeTime)
	defer stopTimer()
	var started []*computation
	ended := make(chan struct{}, len(backlogs))
	for finished := range backlogs {
		for len(started) < len(backlogs) && len(started)-finished < concurrency {
			started = append(started, p.compute(ctx, backlogs[len(started)], ended))
		}
		select {
		case <-ended:
		case <-timeUp:
			if len(started) < len(backlogs) {
				p.pausedUntil = time.Now().Add(slowPause)
			}
			return started
		}
	}
	return started
}

// compute starts a computation, which reports to ended.
func (p *entityPager) compute(ctx context.Context, b *checkpoints.Backlog, ended chan<- struct{}) *computation {
	c := &computation{done: make(chan struct{}), change: b.ChangeTo(proof.Checkpoint{})}
	go func() {
		defer func() {
			close(c.done)
			ended <- struct{}{}
		}()
		runner.Call(ctx, eventlog.DefaultDeliveryTimeout, &c.err, func(context.Context) error {
			steps, err := appendSteps(nil, b.Head.Owner, b.Records, p.facts)
			if err != nil {
				return err
			}
			if c.change.Checkpoint, err = proof.Project(b.Checkpoint, steps); err != nil {
				return err
			}
			return c.change.Checkpoint.Validate()
		})
	}()
	return c
}

func (c *computation) isDone() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// takeOver waits for the computation that a page has handed over for an owner. It returns nil if there is none, or if
// the computation has failed. Like a call of the user's function, it can't be interrupted.
func (p *entityPager) takeOver(owner string) *checkpoints.Change {
	found, ok := p.handedOver.LoadAndDelete(owner)
	if !ok {
		return nil
	}
	c := found.(*computation)
	<-c.done
	if c.err != nil {
		return nil
	}
	return &c.change
}

// stop implements [pager].
func (p *entityPager) stop() {
	for owner := range p.handedOver.Range {
		p.takeOver(owner.(string))
	}
}

// oneAtATime keeps the calls of facts from overlapping, also while a computation outlives its page.
func oneAtATime(facts FactFunc) FactFunc {
	turn := make(chan struct{}, 1) // unlike a mutex, it lets the clock of a synctest bubble advance
	return func(owner string, r durable.Record) (*proof.Fact, error) {
		turn <- struct{}{}
		defer func() { <-turn }()
		fact, err := facts(owner, r)
		if fact != nil {
			fact = new(*fact) // the next call may reuse it
		}
		return fact, err
	}
}
