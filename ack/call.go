package ack

import (
	"context"

	"github.com/countersign/countersign/internal/jobcall"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// A CallStore keeps the evidence and the results of calls. Every backend is one.
type CallStore interface {
	Ledger
	receipt.Store
}

// Call is the step of a job for a call that must not happen twice, such as a payment. The ledger knows of the call before do runs. Its
// result is stored together with its evidence, and a later attempt gets that result. db is the worker's store. key and the rules are
// those of [occurrence.Step]. Send key along, so that lookUp can find the call. An error of do means:
//
//   - [NotDone], [NotReached], [occurrence.Limit.Throttled]: the call has certainly had no effect. Call returns the error, and the next
//     attempt calls again.
//   - [Never]: the other system has refused it for good. Call returns the error, and in later attempts one with its [Safe] text.
//   - Any other error, a panic or a crash: the answer is lost, and the call is in doubt. Only the error's type, or its [Safe] text, is stored.
//
// While a call is in doubt, Call returns an [*occurrence.InDoubtError]. The job waits, whatever the handler makes of that. It counts no
// attempt, and no other step begins, also in later attempts. lookUp is asked at once, and then after growing delays of up to ten minutes. It has [DefaultTimeout].
//
//   - If it finds the call, its result counts.
//   - If it finds none, that is believed only once the request can't be under way any more: a minute after do has returned, or after a
//     crash up to eleven minutes, by the handler's time limit. Then an attempt has failed, and the next one calls again.
//   - If it fails or is nil, the job waits for an operator: see [Resolve]. It goes on at once after the decision.
//
// The evidence of an operator is the result as JSON. It can also be a bare id. Then lookUp is asked for the result. If it has none, the
// id becomes the result, or its field "id", or its only string. After an operator has given the call up, the error is a [Never].
//
// Deprecated: Use flow.Call in a flow, also if the call is its only step. Here a later attempt can take another branch after an
// error, and a renamed call is made again. docs/run/deploying.md says how to move a job.
func Call[T any](ctx context.Context, db CallStore, job occurrence.Claimed, name string,
	do func(ctx context.Context, key string) (T, error),
	lookUp func(ctx context.Context, key string) (result T, found bool, err error),
) (_ T, err error) {
	call := jobcall.Call{Store: db, Ledgers: callLedgers{}, Job: job, Name: name}
	call.Policy = jobcall.Policy{RepeatsAfterCrash: true, IsFinal: jobstep.IsHopeless, StoresRefusal: true, LookUpTimeout: DefaultTimeout}
	if do != nil {
		call.Do = func(ctx context.Context, key string) (any, error) {
			result, err := do(ctx, key)
			return &result, err
		}
	}
	if lookUp != nil {
		call.LookUp = func(ctx context.Context, key string) (any, bool, error) {
			result, found, err := lookUp(ctx, key)
			return &result, found, err
		}
	}
	var result T
	outcome := jobcall.Run(ctx, call, &result)
	return result, outcome.Err
}
