package prune

import (
	"cmp"
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/answers"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// EraseAnswer implements [once.Eraser].
func (r *Retention) EraseAnswer(ctx context.Context, req once.EraseAnswer) (found bool, err error) {
	if err := txn.CheckCall(ctx, r == nil, req.Check()); err != nil {
		return false, err
	}
	key := once.Key{Handler: req.Handler, ID: req.ID}
	err = r.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		row, err := answers.LockToErase(ctx, tx, key)
		found = row != nil
		if err != nil || !found {
			return err
		}
		if _, err := ledger.DeleteFailuresOf(ctx, tx, deadletter.Message{Handler: req.Handler, ID: req.ID}); err != nil {
			return err
		}
		if hadData, err := answers.Erase(ctx, tx, *row); err != nil || !hadData {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		subject := countersign.NewSubject(countersign.MessageSubject, req.Handler, req.ID)
		return tx.Write(ctx, acts.Record(now, req.Operator, req.Reason, "erase", subject))
	})
	return found && err == nil, err
}

// ListErasures implements [retention.Erasures].
func (r *Retention) ListErasures(ctx context.Context) ([]retention.Erasure, error) {
	if err := txn.CheckCall(ctx, r == nil, nil); err != nil {
		return nil, err
	}
	found, err := erasure.Unfinished(ctx, r.db)
	if err != nil {
		return nil, err
	}
	all := make([]retention.Erasure, len(found))
	for i, e := range found {
		all[i] = retention.Erasure{Owner: e.Owner, Namespace: e.DroppedNamespace(), Since: e.Since}
	}
	return all, nil
}

// resumeErasure does a step of an erasure, whose caller may have crashed. It reports whether there was one.
func (p *pruning) resumeErasure(ctx context.Context, now time.Time) (found bool, err error) {
	eraser := erasure.Eraser{DB: p.db, Limit: p.limit(cmp.Or(p.maxDeletes, prunedAtOnce)), Unknown: unknownPruning}
	return eraser.Resume(runner.ForPruning(ctx), now)
}
