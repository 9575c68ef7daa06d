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

// retryPause is how long claims leave the backfill alone after it has failed.
const retryPause = time.Minute

// Progress is what a process knows about the backfill of a database. The zero value knows nothing. It is safe for concurrent use.
type Progress struct {
	isDone atomic.Bool

	mu      sync.Mutex // is held by the claim that runs the backfill; nobody waits for it
	retryAt time.Time
}

// Finish runs what is left of the backfill, for a migration. For a finished one, that is one read.
//
// A replica and a role without the right to write can open a store, too. They leave the backfill to others, with a warning.
func (p *Progress) Finish(ctx context.Context, db driver.Driver) error {
	at, err := readPosition(ctx, db)
	if err != nil {
		return err
	}
	err = resume(ctx, db, at)
	if errors.As(err, new(*store.ReadOnlyError)) || errors.As(err, new(*store.UnusableError)) {
		warn(ctx, err)
		return nil
	}
	p.isDone.Store(err == nil)
	return err
}

// FinishBeforeClaim is Finish for a process that has opened its store without a migration. The claim goes on after a failure, because
// it can find all other work.
func (p *Progress) FinishBeforeClaim(ctx context.Context, db driver.Driver) {
	if p.isDone.Load() || !p.mu.TryLock() {
		return
	}
	defer p.mu.Unlock()
	if time.Now().Before(p.retryAt) {
		return
	}
	at, err := readPosition(ctx, db)
	if err != nil {
		return // the claim meets the same error
	}
	err = resume(ctx, db, at)
	if err != nil && ctx.Err() == nil {
		p.retryAt = time.Now().Add(retryPause)
		warn(ctx, err)
	}
	p.isDone.Store(err == nil)
}

func warn(ctx context.Context, err error) {
	slog.WarnContext(ctx, "countersign: the backfill is not finished, so work that an old release has left can wait: run countersign migrate", "error", err)
}
