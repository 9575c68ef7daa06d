package occurrence

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
)

// stepRepeats is how often a transaction of unknown outcome is begun again.
const stepRepeats = 6

var errStepIsStored = errors.New("occurrence: the step has a result already")

// StepTx is the step for your own rows: what do writes with tx commits together with its result, exactly once. A worker that has
// lost its lease commits nothing. db is the worker's store, or a handle on it such as that of csgorm.On.
//
// do can run again, as in [once.Do], but only one run is committed. The transaction is open while it runs, so don't call other
// systems in it. The rules of [Step] hold.
//
// Deprecated: Use flow.Tx in a flow, or [HandleTx] for a job that only writes your rows. See [Step] for the reason.
func StepTx[T any, Tx interface {
	once.Tx
	receipt.Store
}](ctx context.Context, db once.Database[Tx], job Claimed, name string, do func(ctx context.Context, tx Tx) (T, error)) (_ T, err error) {
	var none T
	s := step{job, name, jobstep.Of(job)}
	if err := s.enter(ctx, db != nil && do != nil); err != nil {
		return none, err
	}
	defer func() { s.attempt.Leave(ctx, name, err) }()
	stored, found, err := s.begin(ctx, func() ([]receipt.Receipt, error) { return listReceipts(ctx, db, listingOf(job)) })
	if err != nil {
		return none, err
	}
	if found {
		return resultOf[T](s, stored)
	}
	var failure error // of the last run of do
	hasBegun := false
	mayHaveCommitted := false
	run := func(ctx context.Context, tx Tx) ([]byte, error) {
		hasBegun = true
		var result T
		result, failure = jobstep.Inside(ctx, s.attempt, func(ctx context.Context) (T, error) { return do(ctx, tx) })
		if failure != nil {
			return nil, failure
		}
		text, err := jobstep.Encode(&result)
		if err != nil {
			return nil, &StepError{Step: name, Err: err}
		}
		return text, nil
	}
	saved, err := repeat.WhileUnknown(ctx, stepRepeats, func() (receipt.Receipt, error) {
		failure = nil
		saved, err := commitStep(ctx, db, s, mayHaveCommitted, run)
		if failure != nil && !mayHaveCommitted { // an unknown outcome in it is that of another request
			failure = err
			return saved, nil
		}
		failure = nil
		mayHaveCommitted = mayHaveCommitted || errors.Is(err, countersign.ErrUnknownOutcome)
		return saved, err
	})
	switch {
	case failure != nil:
		return none, failure
	case err != nil && !hasBegun:
		return none, s.attempt.FailBeforeFunction(err)
	case err != nil:
		return none, s.attempt.Fail(err)
	}
	s.attempt.NoteProgress()
	return resultOf[T](s, jobstep.StepOf(saved))
}

// commitStep commits what run writes together with its result. If the step has a result already, it commits nothing and returns that.
func commitStep[Tx interface {
	once.Tx
	receipt.Store
}](ctx context.Context, db once.Database[Tx], s step, looksFirst bool, run func(ctx context.Context, tx Tx) ([]byte, error)) (receipt.Receipt, error) {
	var saved receipt.Result
	err := inJobTx(ctx, db, s.job, func(ctx context.Context, tx Tx) (err error) {
		if looksFirst { // a second run could fail on the rows of the first
			saved, err = tx.ReadReceipt(ctx, s.request(jobstep.Result, nil).Key)
			if _, isNew := errors.AsType[*receipt.UnknownReceiptError](err); !isNew {
				return err
			}
		}
		text, err := run(ctx, tx)
		if err != nil {
			return err
		}
		saved, err = tx.RecordEffect(ctx, s.request(jobstep.Result, text))
		if err == nil && saved.AlreadyRecorded {
			return errStepIsStored
		}
		return err
	})
	if errors.Is(err, errStepIsStored) {
		return saved.Receipt, nil
	}
	return saved.Receipt, err
}

// listReceipts needs a transaction only if the database has no other method.
func listReceipts[Tx interface {
	once.Tx
	receipt.Store
}](ctx context.Context, db once.Database[Tx], req receipt.ListReceipts) (all []receipt.Receipt, err error) {
	if receipts, ok := db.(receipt.Store); ok {
		return receipts.ListReceipts(ctx, req)
	}
	err = db.InTx(ctx, func(ctx context.Context, tx Tx) (err error) {
		all, err = tx.ListReceipts(ctx, req)
		return err
	})
	return all, err
}
