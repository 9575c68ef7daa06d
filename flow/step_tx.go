package flow

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
)

var (
	errNilDatabase = errors.New("its database is nil")
	errNotStored   = errors.New("flow: the store has not taken the outcome of the step")
)

// Tx is the step for your own rows: what do writes with tx commits together with its result, exactly once. db is the worker's store, or a
// handle on it.
//
// do can run again, as in [once.Do]. The transaction is open while it runs, so leave other systems to [Step] and [Call].
func Tx[T any, X interface {
	once.Tx
	occurrence.Queue
}](f *Run, db once.Database[X], name string, do func(ctx context.Context, tx X) (T, error), options ...TxOption[T, X]) (T, error) {
	problem := checkFunction[T](do == nil)
	if db == nil {
		problem = errNilDatabase
	}
	s, err := beginWith(f, flowstore.Step{Name: name, Kind: flowstore.KindTx}, options, problem)
	if err != nil {
		var none T
		return none, err
	}
	defer f.leave()
	s.database = db
	return perform[T](s, func() error { return attemptTx(s, db, do) })
}

// UndoTx declares the undo of a [Tx]. It runs as a Tx.
func UndoTx[T any, X interface {
	once.Tx
	occurrence.Queue
}](undo func(ctx context.Context, tx X, result T) error) TxOption[T, X] {
	return undoOption(undo == nil, func(u *step, text []byte) error {
		db, _ := u.database.(once.Database[X]) // the option's type says so
		return attemptTx(u, db, func(ctx context.Context, tx X) (struct{}, error) {
			return undoWith(text, func(result T) error { return undo(ctx, tx, result) })
		})
	})
}

// A txReport is how the last run of a transaction's body has ended.
type txReport struct {
	failure    error // of the user's function
	unstorable error // why its result can't be stored
	hasBegun   bool  // the user's function, in any run
	request    flowstore.Update
	updated    flowstore.Updated
	err        error // of the transaction
}

func attemptTx[T any, X interface {
	once.Tx
	occurrence.Queue
}](s *step, db once.Database[X], do func(ctx context.Context, tx X) (T, error)) error {
	f := s.run
	job := f.live.job
	function := s.function("")
	request := f.withLease(flowstore.Update{IsForward: !s.isUndo()})
	open := *s // the transaction can outlast this attempt

	body := func(ctx context.Context, tx X, report *txReport) error {
		*report = txReport{request: request, hasBegun: report.hasBegun}
		store, err := flowstore.Reach(ctx, tx, job.Scope, job.ID)
		if err != nil {
			return err
		}
		if open.IsContended {
			if _, err := store.Flows().Update(ctx, flowstore.Update{Flow: request.Flow, Lease: request.Lease}); err != nil {
				return err
			}
		}
		if open.IsIrreversible || request.IsIrreversible {
			store.Flows().BeginIrreversible(job.ID)
		}
		report.hasBegun = true
		result, err := intercept(f, function, func() (T, error) { return do(ctx, tx) })
		if err != nil {
			report.failure = err
			return err
		}
		text, err := encodeValue(result)
		if err != nil {
			report.unstorable = err
			return err
		}
		done := open.withOutcome(flowstore.Outcome{Result: text})
		report.request.Step = &done
		report.request.Status = f.unstoredStatus()
		report.updated, err = store.Flows().Update(ctx, report.request)
		if err == nil && (report.updated.IsRefused || report.updated.IsKept) {
			return errNotStored
		}
		return err
	}
	if s.IsContended { // a renewal would wait for the lock
		resume, err := f.live.attempt.Host().PauseRenewals(f.live.ctx)
		if err != nil {
			return f.suspend(interrupted(err))
		}
		defer resume()
	}
	report, err := callAside(f.live.ctx, s, func(ctx context.Context) (report txReport, _ error) {
		err := f.live.attempt.Host().GuardTx(runner.ForHandler(ctx), func(ctx context.Context, check func() error) error {
			return db.InTx(ctx, func(ctx context.Context, tx X) error {
				if err := check(); err != nil {
					return err
				}
				return body(ctx, tx, &report)
			})
		})
		report.err = err
		return report, nil
	})
	if err != nil { // it has panicked, or still runs
		return s.fail(err)
	}
	return s.noteTx(report)
}

// noteTx ends an attempt at a Tx.
func (s *step) noteTx(report txReport) error {
	f := s.run
	switch {
	case report.err == nil, errors.Is(report.err, errNotStored):
		if err := f.noteUpdate(report.request, report.updated); err != nil {
			return err
		}
		s.Step = report.updated.Step
		return nil
	case report.unstorable != nil:
		return s.getStuck(report.unstorable)
	case report.failure == nil && errors.Is(report.err, countersign.ErrUnknownOutcome):
		return f.suspend(verdict{}) // the next run reads whether it has committed
	case report.failure == nil && f.live.attempt.Host().IsStarved(report.err):
		s.IsContended = true
		return s.suspend(interrupted(report.err))
	case !report.hasBegun && runner.IsOutage(report.err):
		waiting := interrupted(report.err)
		waiting.Delay = runner.OutageDelay(f.live.job.ID, f.live.job.Epoch, f.live.job.Attempt)
		return f.suspend(waiting)
	}
	return s.fail(report.err)
}
