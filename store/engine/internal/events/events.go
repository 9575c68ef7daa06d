package events

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/receipt"
	receiptrules "github.com/countersign/countersign/receipt/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/seal"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Events implements [eventlog.Store], [eventlog.Observers] and [receipt.Store]. A nil *Events
// behaves like a closed store.
type Events struct {
	db         driver.Driver
	rows       *txn.RowCache
	batcher    *txn.Batcher[*appendRequest]
	settlement *countersign.Settlement // of a transaction, or nil
	appended   func(notice string)     // called after an append
	telemetry  countersign.Telemetry   // or nil
	sealer     *seal.Sealer
	maxDeletes int // see [Options]
	shared     *txn.Shared
	cache      *Cache
}

// New returns the event log of a handle.
func New(h *txn.Handle, cache *Cache, sealer *seal.Sealer) *Events {
	return &Events{
		db:         h.DB,
		rows:       h.Rows,
		batcher:    txn.NewOptimisticBatcher(h, executeAppends(h.Rows, h.MaxDeletes > 0)),
		settlement: h.Settlement,
		appended:   h.Changed,
		telemetry:  h.Telemetry,
		sealer:     sealer,
		maxDeletes: h.MaxDeletes,
		shared:     h.Shared,
		cache:      cache,
	}
}

// An Cache has the compiled definitions, for all handles of a process on one database. The zero value is empty.
type Cache struct {
	mu         sync.Mutex
	catalogues map[string]*catalog // by event store
}

// A catalog is compiled definitions, and when they were changed last.
type catalog struct {
	*eventrules.Catalog
	changed time.Time
}

// wake wakes the callers that wait for events of the sequence.
func (e *Events) wake(s eventlog.Sequence) {
	if e != nil {
		e.shared.Signals.Wake(notice(s.Named()))
	}
}

func (e *Events) check(ctx context.Context, err error) error {
	return txn.CheckCall(ctx, e == nil, err)
}

func (e *Events) begin(ctx context.Context, ns countersign.Namespace) (context.Context, func(duplicate bool, err error)) {
	return telemetry.Begin(ctx, e.telemetry, countersign.Operation{Name: countersign.AppendEvents, Kind: ns.EventStore})
}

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

// AppendWithReceipt implements [receipt.Store].
func (e *Events) AppendWithReceipt(ctx context.Context, req receipt.AppendWithReceipt) (res receipt.Result, err error) {
	if err := e.check(ctx, req.Key().Check()); err != nil {
		return receipt.Result{}, err
	}
	ctx, end := e.begin(ctx, req.Sequence.Namespace)
	defer func() { end(res.AlreadyRecorded, err) }()
	if err := req.Check(); err != nil {
		return e.existingOr(ctx, req.Key(), err)
	}
	req.Sequence = req.Sequence.Named()
	if len(req.Response) > 0 {
		if err := e.sealer.Seal(ctx, req.ResponseSubject, &req.Response); err != nil {
			return receipt.Result{}, err
		}
	}
	a, err := e.append(ctx, req.AppendEvents, func(p *eventrules.Prepared) *appendRequest { return &appendRequest{prepared: p, with: &req} })
	switch {
	case err == nil:
		return e.result(ctx, a.plan, a.indexIncomplete)
	case errors.Is(err, countersign.ErrMalformed): // the content can't be validated
		return e.existingOr(ctx, req.Key(), err)
	}
	return receipt.Result{}, err
}

// existingOr returns the effect's receipt if there is one, and otherwise the refusal. A
// malformed request is not refused if the effect already has a receipt.
func (e *Events) existingOr(ctx context.Context, key receipt.Key, refusal error) (receipt.Result, error) {
	found, err := e.ReadReceipt(ctx, key)
	if _, none := errors.AsType[*receipt.UnknownReceiptError](err); none {
		return receipt.Result{}, refusal
	}
	if err != nil {
		return receipt.Result{}, err
	}
	return e.result(ctx, receiptrules.Plan{Receipt: found.Receipt, AlreadyRecorded: true}, true)
}

// RecordEffect implements [receipt.Store].
func (e *Events) RecordEffect(ctx context.Context, req receipt.RecordEffect) (res receipt.Result, err error) {
	if err := e.check(ctx, req.Key.Check()); err != nil {
		return receipt.Result{}, err
	}
	ctx, end := e.begin(ctx, req.Namespace)
	defer func() { end(res.AlreadyRecorded, err) }()
	if err := req.Check(); err != nil {
		return e.existingOr(ctx, req.Key, err)
	}
	if len(req.Response) > 0 {
		if err := e.sealer.Seal(ctx, req.ResponseSubject, &req.Response); err != nil {
			return receipt.Result{}, err
		}
	}
	a, err := e.execute(ctx, &appendRequest{record: &req})
	if err != nil {
		return receipt.Result{}, err
	}
	return e.result(ctx, a.plan, false)
}

// result returns the result for the caller.
//
// If the receipt already existed, the process that wrote it may have crashed right
// after the commit. So result also does what that process may not have done: it wakes
// the callers that wait for the events, and completes the sequence's constraint index
// if needed. It ignores errors of the index, because the next append completes it too.
func (e *Events) result(ctx context.Context, p receiptrules.Plan, indexIncomplete bool) (receipt.Result, error) {
	if r := p.Receipt; p.AlreadyRecorded && r.Outcome == receipt.Appended {
		sequence := eventlog.Sequence{Namespace: r.Key.Namespace, Name: r.Sequence}
		if indexIncomplete {
			_ = e.completeIndex(ctx, sequence)
		}
		e.wake(sequence)
	}
	all := []receipt.Receipt{p.Receipt.Clone()}
	err := e.sealer.OpenReceipts(ctx, all)
	return receipt.Result{Receipt: all[0], AlreadyRecorded: p.AlreadyRecorded, Settlement: e.settlement}, err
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

// catalog returns the compiled definitions of an event store from the cache. They may
// be outdated: the transaction of an append checks that.
func (e *Events) catalog(ctx context.Context, eventStore string) (*catalog, error) {
	e.cache.mu.Lock()
	known := e.cache.catalogues[eventStore]
	e.cache.mu.Unlock()
	if known != nil {
		return known, nil
	}
	definitions, changed, err := readDefinitions(ctx, e.db, schema.EventStoreByName, eventStore)
	if err != nil {
		return nil, err
	}
	compiled, err := eventrules.Compile(definitions)
	if err != nil {
		return nil, &store.UnusableError{Reason: "the definitions can't be read", Err: err}
	}
	made := &catalog{compiled, changed}
	if e.settlement != nil {
		return made, nil // don't cache definitions that a transaction has read: they may be rolled back
	}
	e.cache.mu.Lock()
	defer e.cache.mu.Unlock()
	if len(e.cache.catalogues) >= maxCatalogs {
		clear(e.cache.catalogues)
	}
	txn.Put(&e.cache.catalogues, eventStore, made)
	return made, nil
}

const maxCatalogs = 1_000

func (e *Events) forgetCatalog(eventStore string) {
	e.cache.mu.Lock()
	defer e.cache.mu.Unlock()
	delete(e.cache.catalogues, eventStore)
}

// AwaitEvents implements [eventlog.Store].
func (e *Events) AwaitEvents(ctx context.Context, req eventlog.AwaitEvents) error {
	if err := e.check(ctx, req.Check()); err != nil {
		return err
	}
	req.Sequence = req.Sequence.Named()
	for {
		if done, err := e.awaitOnce(ctx, req); done || err != nil {
			return err
		}
	}
}

// awaitOnce checks whether the events exist. If not, it waits until it is woken or must
// poll again.
func (e *Events) awaitOnce(ctx context.Context, req eventlog.AwaitEvents) (done bool, err error) {
	woken, leave := e.shared.Signals.Listen(notice(req.Sequence))
	defer leave()
	tail, err := e.ReadTail(ctx, eventlog.ReadTail{Sequence: req.Sequence})
	if err == nil {
		err = eventrules.CheckNumber(req.Sequence, req.From, req.Incarnation, tail)
	}
	if err != nil || tail.Next > req.From {
		return true, err
	}
	pause, err := e.db.Watch(ctx, e.shared.Heard)
	if err != nil {
		return false, err
	}
	if req.Sequence == Feed {
		left, err := e.unlisted(ctx)
		if err != nil {
			return false, err
		}
		if left { // a commit had locked them, and it tells nobody when it ends, since they had moved before
			pause = min(pause, 50*time.Millisecond)
		}
	}
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-woken:
	case <-timer.C:
	case <-ctx.Done():
	}
	return false, store.CheckContext(ctx)
}

// ReadReceipt implements [receipt.Store].
func (e *Events) ReadReceipt(ctx context.Context, key receipt.Key) (receipt.Result, error) {
	if err := e.check(ctx, key.Check()); err != nil {
		return receipt.Result{}, err
	}
	found, err := e.findReceipts(ctx, receipt.ListReceipts{Namespace: key.Namespace, Occurrences: []string{key.Occurrence}}, key.Effect)
	if err != nil {
		return receipt.Result{}, err
	}
	if len(found) == 0 {
		return receipt.Result{}, &receipt.UnknownReceiptError{Key: key}
	}
	return receipt.Result{Receipt: found[0], AlreadyRecorded: true, Settlement: e.settlement}, nil
}

// ListReceipts implements [receipt.Store].
func (e *Events) ListReceipts(ctx context.Context, req receipt.ListReceipts) ([]receipt.Receipt, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	return e.findReceipts(ctx, req, "")
}
