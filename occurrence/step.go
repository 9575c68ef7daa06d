package occurrence

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
)

// Step calls do and stores its result under a name. A later attempt of the job gets that result, and do is not called. db is the
// worker's store.
//
// do runs at least once: again after it has returned an error, and after a crash before its result was stored. So send key to the
// other system as its idempotency key. It has 32 hexadecimal digits, and is the same in each attempt and in a restored copy of the
// database, but not in another database. If the other system knows no such keys, use ack.Call.
//
// These rules hold for all steps:
//
//   - The name has at most 256 bytes, and is used once in an attempt. In a loop, put the item's id into it.
//   - The result is stored as JSON, of at most [receipt.MaxResponseBytes]. The first attempt gets the decoded JSON, too.
//   - An error of do is returned as it is, and is not stored. If you decide something by an outcome, make it the result.
//   - Steps can run in several goroutines, but not inside a step or a transaction.
//   - After a [*StepError], or a result that was not stored, no other step begins. The attempt fails, whatever the handler returns.
//   - If a stored result can't be decoded, or T knows none of its fields, the job is held until a deployment has fixed that.
//   - Storing a result resets the job's limit on attempts and its back-off.
//   - No function of a step begins while the worker is stopping, or while a call of an earlier attempt is in doubt. The step
//     returns an error, the job waits whatever the handler makes of that, and no attempt counts.
//   - If the function of a step can't begin because the store is unavailable, the job waits, and no attempt counts.
//   - The job does not complete while a step runs, also if the handler has returned.
//   - A worker that has lost its lease stores nothing, and gets a [*LeaseLostError].
//   - Results stay until the job is pruned or erased, also over an operator's retry.
//
// If you have claimed the job without a [Worker], the steps know nothing of each other: use each name once, and stop at an error.
//
// Deprecated: Use flow.Step in a flow. Here errors are not stored, so a later attempt can take another branch, and a renamed step runs
// again. docs/run/deploying.md says how to move a job.
func Step[T any](ctx context.Context, db receipt.Store, job Claimed, name string, do func(ctx context.Context, key string) (T, error)) (_ T, err error) {
	var none T
	s := step{job, name, jobstep.Of(job)}
	if err := s.enterOn(ctx, db, do != nil); err != nil {
		return none, err
	}
	defer func() { s.attempt.Leave(ctx, name, err) }()
	stored, found, err := s.begin(ctx, readReceipts(ctx, db, job))
	if err != nil {
		return none, err
	}
	if found {
		return resultOf[T](s, stored)
	}
	result, err := jobstep.Inside(ctx, s.attempt, func(ctx context.Context) (T, error) { return do(ctx, jobstep.ProviderKey(job.GlobalID, name)) })
	if err != nil {
		return none, err
	}
	text, err := jobstep.Encode(&result)
	if err != nil {
		return none, s.refuse(err)
	}
	var saved receipt.Result
	err = jobstep.Save(ctx, func(ctx context.Context) (err error) {
		saved, err = db.RecordEffect(ctx, s.request(jobstep.Result, text))
		return err
	})
	if err != nil {
		return none, s.attempt.Fail(err)
	}
	if !saved.AckSafe() { // db is a transaction after all
		return none, s.refuse(jobstep.ErrInside)
	}
	s.attempt.NoteProgress()
	return resultOf[T](s, jobstep.StepOf(saved.Receipt))
}

// A step is one call of [Step], [StepTx] or [Sleep].
type step struct {
	job     Claimed
	name    string
	attempt *jobstep.Attempt
}

// enterOn is enter for a step that writes to db directly.
func (s step) enterOn(ctx context.Context, db receipt.Store, hasFunction bool) error {
	if jobstep.IsTx(db) {
		return s.refuse(jobstep.ErrInside)
	}
	return s.enter(ctx, db != nil && hasFunction)
}

// enter takes the step's name. Without an error, the step must leave the attempt when it ends.
func (s step) enter(ctx context.Context, hasArguments bool) error {
	switch {
	case ctx == nil || !hasArguments:
		return s.refuse(&countersign.MalformedError{Field: "context, database or function", Reason: "is nil"})
	case s.job.GlobalID == "":
		return s.refuse(&countersign.MalformedError{Field: "job", Reason: "was not claimed"})
	}
	if err := s.attempt.Interrupted(ctx); err != nil {
		return err
	}
	if err := s.attempt.Enter(ctx, s.name); err != nil {
		return s.refuse(err)
	}
	return nil
}

// begin returns what an earlier attempt has stored under the step's name. If there is nothing and no error, the step may run.
func (s step) begin(ctx context.Context, read jobstep.ReadFunc) (stored jobstep.Step, found bool, err error) {
	stored, found, err = s.findStored(read)
	if err != nil || found {
		return stored, found, err
	}
	return jobstep.Step{}, false, s.attempt.Admit(ctx, inDoubt)
}

func (s step) findStored(read jobstep.ReadFunc) (stored jobstep.Step, found bool, err error) {
	stored, found, err = s.attempt.Stored(s.name, s.job.Epoch, read)
	switch {
	case err != nil:
		return jobstep.Step{}, false, s.attempt.FailBeforeFunction(err)
	case !found || stored.State == jobstep.NotDone:
		return jobstep.Step{}, false, nil
	case stored.State != jobstep.Done && stored.State != jobstep.Erased:
		return jobstep.Step{}, false, s.refuse(errors.New("an earlier attempt has made a call with this name: only ack.Call can go on with it"))
	}
	return stored, true, nil
}

func readReceipts(ctx context.Context, db receipt.Store, job Claimed) jobstep.ReadFunc {
	return func() ([]receipt.Receipt, error) { return db.ListReceipts(ctx, listingOf(job)) }
}

func listingOf(job Claimed) receipt.ListReceipts {
	return receipt.ListReceipts{Namespace: jobstep.Namespace(job.Scope), Occurrences: []string{job.ID}}
}

func (s step) request(kind jobstep.Kind, response []byte) receipt.RecordEffect {
	return receipt.RecordEffect{
		Effect:   receipt.Effect{Key: jobstep.Key(s.job.Scope, s.job.ID, kind, s.name), Epoch: s.job.Epoch},
		Response: response,
		Step:     receipt.Step{Worker: s.job.Worker, Number: s.job.Number},
	}
}

// refuse ends the attempt with a mistake of its handler.
func (s step) refuse(err error) error { return s.attempt.Fail(&StepError{Step: s.name, Err: err}) }

func resultOf[T any](s step, stored jobstep.Step) (T, error) {
	var result T
	if err := jobstep.Decode(stored, &result); err != nil {
		return result, s.refuse(err)
	}
	return result, nil
}
