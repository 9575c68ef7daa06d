package backfill

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// retryPause is how long [Progress.Advance] leaves the backfill alone after it has failed.
const retryPause = time.Minute

// Progress is what a process knows about the backfill of a database. The zero value knows nothing. It is safe for concurrent use.
type Progress struct {
	isDone     atomic.Bool
	hasStopped atomic.Bool // see [Progress.AwaitStop]

	mu          sync.Mutex
	running     chan struct{} // is closed when the running call of Advance ends; nil if there is none
	hidesNoWork bool          // the parts that claims depend on are done
	retryAt     time.Time
}

// IsDone reports whether this process has seen the backfill end.
func (p *Progress) IsDone() bool { return p.isDone.Load() }

// Finish runs what is left of the backfill. For a finished one, that is one read.
func (p *Progress) Finish(ctx context.Context, db driver.Driver) error {
	at, err := readPosition(ctx, db)
	for err == nil && !at.isDone() {
		at, err = step(ctx, db, at)
	}
	p.isDone.Store(err == nil)
	return err
}

// FinishOrWarn is Finish for a process that starts. A replica or a role without the right to write must not keep it from starting, and
// neither must a row that another transaction has locked. What is left is then done by [Progress.Advance], here or in another process.
func (p *Progress) FinishOrWarn(ctx context.Context, db driver.Driver) error {
	err := p.Finish(ctx, db)
	if errors.As(err, new(*store.ReadOnlyError)) || errors.As(err, new(*store.UnusableError)) || errors.As(err, new(*store.BusyError)) {
		warn(ctx, err)
		return nil
	}
	return err
}

// Advance is for the runners of a store whose backfill no migration has finished. It returns when no work is hidden any more, also
// if another call does that part. Of the other parts, each call does one step. The caller goes on after a failure, because it can
// find all other work. Only claims of jobs must not: see [Progress.AwaitStop].
func (p *Progress) Advance(ctx context.Context, db driver.Driver) {
	if p.isDone.Load() || !p.takeTurn(ctx) {
		return
	}
	var at position
	var hasFailed bool
	defer func() { p.endTurn(at, hasFailed) }()

	at, err := readPosition(ctx, db)
	if err != nil {
		return // the caller meets the same error
	}
	for isFirst := true; !at.isDone() && (isFirst || at.hidesWork()); isFirst = false {
		next, err := step(ctx, db, at)
		if err != nil {
			hasFailed = ctx.Err() == nil
			if hasFailed {
				warn(ctx, err)
			}
			return
		}
		at = next
	}
}

// takeTurn reports whether the caller is to run the backfill now. It waits for another caller only while work can be hidden.
func (p *Progress) takeTurn(ctx context.Context) bool {
	for {
		p.mu.Lock()
		running := p.running
		mustWait := running != nil && !p.hidesNoWork
		isTaken := running == nil && !p.isDone.Load() && !time.Now().Before(p.retryAt)
		if isTaken {
			p.running = make(chan struct{})
		}
		p.mu.Unlock()
		if !mustWait {
			return isTaken
		}
		select {
		case <-running:
		case <-ctx.Done():
			return false
		}
	}
}

func (p *Progress) endTurn(at position, hasFailed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if hasFailed {
		p.retryAt = time.Now().Add(retryPause)
	}
	if at.isDone() {
		p.isDone.Store(true)
	}
	p.hidesNoWork = !at.hidesWork()
	close(p.running)
	p.running = nil
}

func warn(ctx context.Context, err error) {
	slog.WarnContext(ctx, "countersign: the backfill is not finished, so work that an old release has left can wait: run countersign migrate", "error", err)
}
