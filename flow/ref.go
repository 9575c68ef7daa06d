package flow

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/occurrence"
)

// repeats is how often a request of unknown outcome is sent again.
const repeats = 6

// A Ref names one flow, with all its rounds. Its methods take the flow's backend, or a remote.Client.
type Ref[Out any] struct {
	name, id string
	scope    countersign.Scope
}

// Ref returns the flow with an id, in the default queue. It reads nothing.
func (d *Flow[In, Out]) Ref(id string) Ref[Out] {
	return Ref[Out]{name: d.nameOrEmpty(), id: id, scope: countersign.DefaultScope()}
}

// In returns the flow with the same id in another queue, such as that of a tenant.
func (r Ref[Out]) In(scope countersign.Scope) Ref[Out] {
	r.scope = cmp.Or(scope, countersign.DefaultScope())
	return r
}

// ID returns the id for [Flow.Ref].
func (r Ref[Out]) ID() string { return r.id }

func (r Ref[Out]) address() flowstore.Ref {
	return flowstore.Ref{Scope: r.scope, Name: r.name, ID: r.id}
}

// Wait blocks until the flow has ended or ctx ends, in any process. It returns the flow's result or its final error: see [IsFinal]. Among
// the other errors are [*UnknownError] and [*NoResultError].
func (r Ref[Out]) Wait(ctx context.Context, db occurrence.Queue) (Out, error) {
	var none Out
	var flows reached
	wait := flowstore.WaitFor(r.address())
	err := wait.Look(ctx, func() (err error) {
		flows, err = reach(ctx, db, r.address())
		return err
	})
	if err != nil {
		return none, err
	}
	end, err := flows.AwaitEnd(ctx, r.address())
	if err != nil {
		return none, publicError(err)
	}
	return r.resultOf(end)
}

// Result is Wait without waiting. db can be a transaction.
func (r Ref[Out]) Result(ctx context.Context, db occurrence.Queue) (result Out, hasEnded bool, err error) {
	flows, err := reach(ctx, db, r.address())
	if err != nil {
		return result, false, err
	}
	end, err := flows.ReadEnd(ctx, r.address())
	if end == nil {
		err = publicError(err)
		_, hasEnded = errors.AsType[*NoResultError](err)
		return result, hasEnded, err
	}
	result, err = r.resultOf(*end)
	return result, true, err
}

func (r Ref[Out]) resultOf(end flowstore.End) (Out, error) {
	var none Out
	if end.Failure != nil {
		return none, &finalError{*end.Failure}
	}
	result, err := decodeStored[Out](end.Result)
	if err != nil {
		return none, &NoResultError{Flow: r.name, ID: r.id, Reason: fmt.Sprintf("its result %v", err)}
	}
	return result, nil
}

// Cancel makes the flow undo its round and end with [ErrCancelled]. db can be a transaction. A [Call] in doubt, or a begun [Step] that
// has an undo or is irreversible, gets its outcome first. If an irreversible step succeeds, the flow goes on to the end of its round.
//
// You can repeat Cancel. The error is a [*TooLateError] if the flow has completed, has failed, or has made an irreversible step in this
// round.
func (r Ref[Out]) Cancel(ctx context.Context, db occurrence.Queue, reason string) error {
	flows, err := reach(ctx, db, r.address())
	if err != nil {
		return err
	}
	req := flowstore.Cancel{Flow: r.address(), Cancellation: flowstore.Cancellation{Reason: reason}}
	_, err = sendUntilKnown(ctx, flows, func() (struct{}, error) { return struct{}{}, flows.Cancel(ctx, req) })
	return err
}

// reached is the store, the transaction or the server that a db leads to.
type reached struct {
	flowstore.Requests
	isTx bool
}

// reach checks the arguments of a request about a flow, and finds out where db leads.
func reach(ctx context.Context, db occurrence.Queue, flow flowstore.Ref) (reached, error) {
	if ctx == nil || db == nil {
		return reached{}, &countersign.MalformedError{Field: "context or database", Reason: "is nil"}
	}
	if err := flow.Check(); err != nil {
		return reached{}, err
	}
	requests, isTx, err := flowstore.ReachRequests(ctx, db, flow)
	return reached{requests, isTx}, err
}

// sendUntilKnown repeats a request while its outcome is unknown. In a transaction, only its owner can do that.
func sendUntilKnown[R any](ctx context.Context, flows reached, send func() (R, error)) (R, error) {
	times := repeats
	if flows.isTx {
		times = 0
	}
	result, err := repeat.WhileUnknown(ctx, times, send)
	return result, publicError(err)
}
