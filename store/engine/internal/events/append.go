package events

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// AppendEvents implements [eventlog.Store].
func (e *Events) AppendEvents(ctx context.Context, req eventlog.AppendEvents) (_ eventlog.Appended, err error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Appended{}, err
	}
	ctx, end := e.begin(ctx, req.Sequence.Namespace)
	defer func() { end(false, err) }()
	a, err := e.append(ctx, req, func(p *eventrules.Prepared) *appendRequest { return &appendRequest{prepared: p} })
	if err != nil {
		return eventlog.Appended{}, err
	}
	appended := a.plan.Log.Appended
	appended.Settlement = e.settlement
	return appended, nil
}

// append prepares an append and carries it out. The request must have passed its Check.
func (e *Events) append(ctx context.Context, req eventlog.AppendEvents, bind func(*eventrules.Prepared) *appendRequest) (*appendRequest, error) {
	if req.Sequence.Named() == Feed {
		return nil, errFeed
	}
	eventStore := req.Sequence.Namespace.EventStore
	for n := 1; ; n++ {
		catalog, err := e.catalog(ctx, eventStore)
		if err != nil {
			return nil, err
		}
		prepared, err := catalog.Prepare(req)
		if err == nil {
			prepared, err = e.sealer.SealEvents(ctx, prepared)
		}
		if err != nil {
			return nil, err
		}
		request := bind(prepared)
		request.changed = catalog.changed
		a, err := e.execute(ctx, request)
		switch {
		case err == nil:
			return a, nil
		case !mustPrepareAgain(err): // don't read a here: a group may still write it
			return nil, err
		case n == txn.DefinitionAttempts:
			return nil, &store.UnavailableError{Reason: "the definitions keep changing", Err: err}
		case errors.Is(err, eventrules.ErrIndexIncomplete):
			if err := e.completeIndex(ctx, req.Sequence.Named()); err != nil {
				return nil, err
			}
		default:
			e.forgetCatalog(eventStore)
		}
	}
}

// execute carries out a request and returns it with the decision. If ctx can end, that is a
// copy, because the caller may return while the copy is still used.
func (e *Events) execute(ctx context.Context, a *appendRequest) (*appendRequest, error) {
	if ctx.Done() != nil {
		a = a.Clone()
	}
	err := e.batcher.Execute(ctx, a)
	if exists, ok := errors.AsType[*driver.ExistsError](err); ok && exists.Table == schema.EffectReceiptTable.Name {
		if key, ok := a.Key(); ok {
			return a, &receipt.UnsettledError{Key: key, Err: exists.Err}
		}
	}
	if err != nil {
		return a, err
	}
	if sequence, ok := a.Sequence(); ok && a.Writes() {
		e.appended(notice(sequence))
	}
	return a, nil
}

func (e *Events) begin(ctx context.Context, ns countersign.Namespace) (context.Context, func(duplicate bool, err error)) {
	return telemetry.Begin(ctx, e.telemetry, countersign.Operation{Name: countersign.AppendEvents, Kind: ns.EventStore})
}

// mustPrepareAgain reports whether the request was not refused, but must be prepared
// again: the definitions have changed, or the constraint index must be completed first.
func mustPrepareAgain(err error) bool {
	return errors.Is(err, eventrules.ErrDefinitionsChanged) || errors.Is(err, eventrules.ErrIndexIncomplete)
}
