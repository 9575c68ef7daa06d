package search

import (
	"context"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// maxStalled is how many triggers that had due jobs but gave none are probed again by the next search. Any others wait until the
// scan of the wake index passes them, so that many paused or full triggers don't slow each claim down.
const maxStalled = 32

// A Search finds the triggers that come first for a claim, without a transaction. In a small scope it probes all triggers at once.
// In a large one it probes the first ones of the process's list: see large.go.
type Search struct {
	Source
	request occurrence.ClaimOccurrences

	// list is nil until the search has begun. In a small scope it is the search's own.
	list *DueList
	// large is nil in a small scope.
	large *largeSearch
	// fullKinds are those that a large search leaves out, because a named limit has no room for them.
	fullKinds []string
	// seen has the limits of the kinds as the process knew them when the search began. They divide the queues into lines.
	seen limits.Seen
	// book is nil until a trigger has needed it.
	book   *limits.Book
	rounds *KeyRounds
	// ExpectsRoom says that the search does not read named limits. MayExpectRoom allows that, until it begins again.
	expectsRoom, MayExpectRoom bool
	// shortcut is open if the probes take one. If they find nothing, the search begins again without it.
	shortcut shortcut

	// probed has the triggers that the search has probed. The value is nil if they have nothing to give.
	probed map[schema.QueueTriggerKey]*DueTrigger
	// timers has the first of the due jobs that the timed entries of the wake index have shown, for each trigger.
	timers map[schema.QueueTriggerKey]ListedTrigger
	// stalled are the first triggers that were set aside.
	stalled []ListedTrigger
	// draft is used only in a large scope.
	draft blockadeDraft
	// Inherited are the triggers with due jobs that probes have found with an inherited pause.
	Inherited []schema.QueueTriggerRow

	// Obstacles are for the report to the worker.
	Obstacles Obstacles
	// batchSize is how many triggers a batch needs. It grows if they turn out to be too few.
	batchSize int
	// ignoresLimits keeps the triggers that have due jobs but no room. It is for the lookout.
	ignoresLimits bool
	// Next is the least time after which a job becomes due, a lease ends or a limit lifts, of all that the search has seen. It is
	// at most an hour.
	Next time.Duration
}

// New returns a search that has not read anything yet.
func New(src Source, req occurrence.ClaimOccurrences, rounds *KeyRounds) *Search {
	s := &Search{Source: src, request: req, rounds: rounds, batchSize: max(req.Max, leastBatch), Next: time.Hour}
	if sc := src.State.hintsOf(req.Triggers).shortcut; time.Now().Before(sc.until) {
		s.shortcut = sc
	}
	return s
}

// Restart lets the search begin again, without a shortcut.
func (s *Search) Restart() {
	s.RestoreStalled()
	s.list = nil
	s.large = nil
	s.book = nil
	s.MayExpectRoom = false
	s.shortcut = shortcut{}
}

// NextBatches returns the batch that comes first, or none if nothing is left to claim. If the database has partitions, the batches
// of the next queues follow it.
func (s *Search) NextBatches(ctx context.Context) (batches []Batch, err error) {
	for {
		if s.list == nil {
			if err := s.begin(ctx); err != nil {
				return nil, err
			}
		}
		ranked := s.rankTriggers()
		if s.large != nil {
			hasLearnt, err := s.refine(ctx, ranked)
			if err != nil {
				return nil, err
			}
			if hasLearnt {
				continue
			}
		}
		turnsBefore := uint64(0) // that the earlier batches can use
		for _, triggers := range ranked {
			batches = append(batches, s.newBatch(triggers, turnsBefore))
			turnsBefore += occurrence.MaxClaims
		}
		if len(batches) == 0 && s.large != nil {
			s.keepBlockade()
		}
		if len(batches) > 0 || !s.shortcut.isOpen() {
			return batches, nil
		}
		s.Restart()
	}
}

// begin finds out whether the scope is small, and then probes all its triggers.
func (s *Search) begin(ctx context.Context) error {
	s.probed = map[schema.QueueTriggerKey]*DueTrigger{}
	s.seen = s.Limits.Of(s.request.Scope.EventStore)
	s.expectsRoom = s.MayExpectRoom && s.State.claimsWithRoom.Load() >= trustedAfter
	var p probe
	var began time.Time
	view, err := s.State.view.ReadSmall(ctx, s.Handle.DB, func(known jobqueue.View) []*driver.Read {
		p = s.newProbe(known, s.shortcut)
		began = time.Now()
		return []*driver.Read{&p.heads.Read, &p.leases.Read}
	})
	if err != nil {
		return err
	}
	took := time.Since(began)
	now, err := s.Handle.DB.Now(ctx)
	if err != nil {
		return err
	}
	if err := s.Observer.SawTime(ctx, now); err != nil {
		return err
	}
	if s.shortcut.isOpen() && now.Before(s.shortcut.storeTime) { // the clock was set back, so new leases can be below the bounds
		s.shortcut = shortcut{}
		return s.begin(ctx)
	}
	if view.IsLarge() {
		return s.beginLarge(ctx, view, now)
	}
	s.list = &DueList{}
	heads, err := completeHeads(ctx, s.Handle.DB, p.heads, p.shortcut)
	if err != nil {
		return err
	}
	s.noteProbe(view, p, heads, now)
	if err := s.applyLimits(ctx, view.Triggers, now); err != nil || s.shortcut.isOpen() {
		return err
	}
	return s.tryShortcut(ctx, view, heads, took, now)
}

// SetAside takes a trigger out of the list that has due jobs, but can't give one now.
func (s *Search) SetAside(key schema.QueueTriggerKey) {
	s.probed[key] = nil
	s.draft.unexplained++
	if t, ok := s.list.remove(key); ok && len(s.stalled) < maxStalled {
		s.stalled = append(s.stalled, t)
	}
}

// RestoreStalled ends the search. The triggers that it has set aside get their places back, because they can have room at any time.
func (s *Search) RestoreStalled() {
	for _, t := range s.stalled {
		s.list.offer(t)
	}
	s.stalled = nil
}

// GoOn follows a batch that has given nothing, and may give something after retryAfter. The next one is larger.
func (s *Search) GoOn(retryAfter time.Duration) {
	s.Next = min(s.Next, retryAfter)
	s.batchSize = min(2*s.batchSize, max(s.batchSize, s.list.len()))
}
