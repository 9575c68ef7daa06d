package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

// databasePause is how long an owner waits after the database has refused a transaction.
const databasePause = time.Second

// settle has the results and the failure stored, which ends the task. It does not wait for that. failed is nil if
// failure is.
func (t *task) settle(failed *Publication, failure error) {
	t.outcome = t.request()
	req := &t.outcome
	_, busy := errors.AsType[*databaseError](failure)
	hasLimit := t.o.AttemptLimit > 0 && !reserved.IsOwner(t.Owner)
	switch {
	case failure == nil:
	case busy:
		t.logOf(failed.Effect.ID).Warn("relay: a transaction has failed", "error", failure)
		_ = runner.Sleep(t.ctx, databasePause)
		req.Interrupted = failed.Effect.ID
	case t.hasOutlastedCall(failed) && !hasLimit: // with a limit, short calls alone could park a healthy effect
		t.fail(req, failed, fmt.Errorf("it was cut off at the deadline of Service.RunDue: %w", failure))
	case t.ctx.Err() != nil: // the publisher is not to blame
		req.Interrupted = failed.Effect.ID
	default:
		req.Park = runner.IsNever(failure) || hasLimit && failed.Attempt >= t.o.AttemptLimit
		t.fail(req, failed, failure)
	}
	if req.Park {
		req.Logger = t.logContext.Bind(t.o.Logger)
	}
	t.settling.add(t)
}

// fail makes req count a failed attempt, and logs that.
func (t *task) fail(req *SettleEffects, failed *Publication, failure error) {
	req.Failed = failed.Effect.ID
	req.Error = cmp.Or(errtext.WithoutURLSecrets(failure), "an error without a text")
	req.RetryAfter = retryAfter(failure)
	t.logOf(req.Failed).Warn("relay: a publication has failed", "attempt", failed.Attempt, "parked", req.Park, "error", req.Error)
}

// hasOutlastedCall reports whether the deadline of a drain has cut off a publication that had the whole call. The next
// call would cut it off again, before its Timeout can end it. A publication that began later only shows that there is
// a backlog.
func (t *task) hasOutlastedCall(p *Publication) bool {
	return t.part != nil && t.part.IsOutOfTime() && t.isOfFirstClaim && p.ID == t.Publications[0].ID
}

const (
	fullGroup   = MaxOwners     // so many settlements wait for no others
	maxSettling = 2 * MaxOwners // with so many unfinished settlements, a relay claims nothing

	lastGroupTimeout = 500 * time.Millisecond // a store that hangs delays the stop by no more than this
)

// A groupStore is the port of a store that is built on the engine.
type groupStore interface {
	// SettleManyEffects carries out the requests in one transaction, which waits for no lock. Each has its own verdict.
	// given has the publications of each one's lease.
	SettleManyEffects(ctx context.Context, all []SettleEffects, given [][]Publication) (verdicts []error, err error)
}

// settling has the tasks that have freed their places, and whose results are not stored yet. It stores them in groups.
// It also limits them: claims can be faster than receipts, so a relay would otherwise take a whole backlog into memory.
// It is safe for concurrent use.
type settling struct {
	run   *run
	store groupStore    // nil for an adapter, and for a wrapper, which must see each settlement
	turn  chan struct{} // has a value while a group is in the store, so that a slow one needs no more connections
	left  chan struct{} // has a value after a task has left
	tasks atomic.Int64

	mu         sync.Mutex
	group      []*task       // that still takes tasks
	full       chan struct{} // has a value if that group should wait for no more tasks
	hasBacklog bool          // an owner of that group probably has more effects, which wait for its settlement
}

func newSettling(r *run) *settling {
	store, _ := port.OfBackend(r.store).(groupStore)
	return &settling{run: r, store: store, turn: make(chan struct{}, 1), left: make(chan struct{}, 1)}
}

// add frees the place of a task, and ends the task when its outcome is stored.
func (s *settling) add(t *task) {
	s.tasks.Add(1)
	t.bulkhead.release(t.place)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.group = append(s.group, t)
	if len(s.group) == 1 {
		s.full, s.hasBacklog = make(chan struct{}, 1), false
		go s.gather(s.full)
	}
	s.hasBacklog = s.hasBacklog || len(t.outcome.Results) == MaxEffects
	if len(s.group) == fullGroup || s.hasBacklog && t.bulkhead.isEmpty() {
		notify(s.full)
	}
}

// gather waits for more tasks, and settles the group. A relay that stops waits neither for them nor for its turn.
func (s *settling) gather(full <-chan struct{}) {
	due, stopTimer := timer.Start(gathering)
	select {
	case <-due:
	case <-full:
	case <-s.run.stopping:
	}
	stopTimer()
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-s.run.stopping:
	}
	s.mu.Lock()
	group := s.group
	s.group = nil
	s.mu.Unlock()
	for some := range slices.Chunk(group, maxSettling) {
		verdicts := s.settleTogether(some)
		for i, t := range some {
			if verdicts != nil && (verdicts[i] == nil || runner.IsFinal(verdicts[i])) {
				s.leave(t, verdicts[i])
			} else {
				go s.settleAlone(t) // it may have to wait for a sender's lock
			}
		}
	}
}

// settleTogether returns nil unless the store has given a verdict for each task.
func (s *settling) settleTogether(tasks []*task) (verdicts []error) {
	if s.store == nil {
		return nil
	}
	all, given := make([]SettleEffects, len(tasks)), make([][]Publication, len(tasks))
	for i, t := range tasks {
		all[i], given[i] = t.outcome, t.Publications
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.run.ctx), s.attemptTimeout())
	defer cancel()
	if s.run.isStopping() {
		ctx, cancel = context.WithTimeout(ctx, lastGroupTimeout)
		defer cancel()
	}
	verdicts, _ = s.store.SettleManyEffects(ctx, all, given) // after an error each task tries alone, and reports its own
	return verdicts
}

// settleAlone tries at least once, and then until the lease has ended.
func (s *settling) settleAlone(t *task) {
	retry := runner.Retry{AttemptTimeout: s.attemptTimeout(), FinishPause: true}
	s.leave(t, retry.Do(t.ctx, func(ctx context.Context) error {
		_, err := t.store.SettleEffects(ctx, t.outcome)
		return err
	}))
}

func (s *settling) attemptTimeout() time.Duration { return max(s.run.o.Lease/4, time.Second) }

// leave ends a task. err is that of its settlement.
func (s *settling) leave(t *task, err error) {
	if err != nil {
		const text = "relay: the lease has ended, so what was published may be published again"
		t.o.Logger.WarnContext(t.ctx, text, "owner", t.Owner, "error", err)
	}
	s.tasks.Add(-1)
	notify(s.left)
	t.end()
}

// awaitRoom waits until a relay may claim more owners. It returns false if ctx ends first. Only one goroutine may call it.
func (s *settling) awaitRoom(ctx context.Context) bool {
	for s.tasks.Load() >= maxSettling {
		select {
		case <-s.left:
		case <-ctx.Done():
			return false
		}
	}
	return true
}
