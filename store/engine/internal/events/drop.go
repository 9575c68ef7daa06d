package events

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/jobs"
	"github.com/countersign/countersign/store/engine/internal/jobs/joberase"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// DropNamespace implements [eventlog.Store].
func (e *Events) DropNamespace(ctx context.Context, ns countersign.Namespace) (eventlog.Dropped, error) {
	if err := e.check(ctx, ns.Check()); err != nil {
		return eventlog.Dropped{}, err
	}
	if ns == Feed.Namespace {
		return eventlog.Dropped{}, errFeed
	}
	if ns.Name == jobstep.ApplicationNamespace {
		return eventlog.Dropped{}, &countersign.MalformedError{Field: "namespace", Reason: "has the steps of the application's jobs"}
	}
	dropped, err := e.dropRecords(ctx, ns)
	if err != nil {
		return eventlog.Dropped{}, err
	}
	// The namespace's name is the limit key of its jobs, unless they have one of their own.
	err = joberase.EraseLimitKeys(ctx, e.db, inspect.EraseLimitKeys{Keys: []inspect.LimitKey{{EventStore: ns.EventStore, Key: ns.Name, IsName: true}}})
	switch {
	case err == nil:
		return dropped, nil
	case e.settlement != nil: // nothing is committed before the user's transaction is
		return eventlog.Dropped{}, err
	}
	return eventlog.Dropped{}, &eventlog.UnknownOutcomeError{Op: eventlog.OpDropNamespace, Err: err}
}

// dropRecords deletes the rows of new_jobs before the queue, so that a row which becomes a job meanwhile is deleted as that.
func (e *Events) dropRecords(ctx context.Context, ns countersign.Namespace) (eventlog.Dropped, error) {
	if !e.takesSteps() {
		return e.dropAtOnce(ctx, ns)
	}
	hasDeleted := false
	err := ledger.DropNewJobs(ctx, e.db, ns.Scope(), func(ctx context.Context, body func(context.Context, driver.Tx) error) error {
		err := e.change(ctx, eventlog.OpDropNamespace, eventlog.Sequence{}, body)
		hasDeleted = hasDeleted || err == nil
		return err
	})
	var dropped eventlog.Dropped
	if err == nil {
		dropped, err = e.dropBySize(ctx, ns)
	}
	if err != nil && hasDeleted && !errors.Is(err, countersign.ErrUnknownOutcome) {
		err = &eventlog.UnknownOutcomeError{Op: eventlog.OpDropNamespace, Err: err}
	}
	return dropped, err
}

// takesSteps reports whether a drop may need several transactions.
func (e *Events) takesSteps() bool { return e.maxDeletes > 0 && e.settlement == nil }

func (e *Events) dropBySize(ctx context.Context, ns countersign.Namespace) (eventlog.Dropped, error) {
	large, err := erasure.NeedsSteps(ctx, e.db, ns, e.maxDeletes)
	if err != nil {
		return eventlog.Dropped{}, err
	}
	if large {
		return e.dropInSteps(ctx, ns)
	}
	return e.dropAtOnce(ctx, ns)
}

func (e *Events) dropAtOnce(ctx context.Context, ns countersign.Namespace) (eventlog.Dropped, error) {
	var dropped eventlog.Dropped
	err := e.change(ctx, eventlog.OpDropNamespace, eventlog.Sequence{}, func(ctx context.Context, tx driver.Tx) (err error) {
		if !e.takesSteps() { // else they are gone
			inThis := func(ctx context.Context, body func(context.Context, driver.Tx) error) error { return body(ctx, tx) }
			if err := ledger.DropNewJobs(ctx, tx, ns.Scope(), inThis); err != nil {
				return err
			}
		}
		dropped, err = drop(ctx, tx, ns)
		return err
	})
	if err != nil {
		return eventlog.Dropped{}, err
	}
	dropped.Settlement = e.settlement
	return dropped, nil
}

// drop deletes everything in a namespace.
func drop(ctx context.Context, tx driver.Tx, ns countersign.Namespace) (dropped eventlog.Dropped, err error) {
	count := func(to *int64, t *driver.Table, key ...any) {
		if err == nil {
			var n int
			n, err = tx.DeleteAll(ctx, t, key...)
			*to += int64(n)
		}
	}
	if err := jobqueue.DropWorkers(ctx, tx, ns.Scope()); err != nil { // before the jobs, as in every transaction that has both
		return dropped, err
	}
	sequences := table.Find(schema.SequencesIn, schema.SequenceRow{Sequence: eventlog.Sequence{Namespace: ns}})
	watching := table.Find(schema.ObserversIn, schema.ObserverIn(ns))
	queue := table.Find(schema.QueueByScope, schema.QueueRow{Scope: ns.Scope()})
	if err := tx.Read(ctx, &sequences.Read, &watching.Read, &queue.Read); err != nil {
		return dropped, err
	}
	for q := range queue.Each { // before the receipts: a job that exists can still store a step
		occurrences, err := jobs.DropQueue(ctx, tx, q.EventStore, q.Key)
		if err != nil {
			return dropped, err
		}
		dropped.Occurrences += int64(occurrences)
	}
	var labels int64
	count(&labels, &schema.LabelTable.Table, string(inspect.LabelledJob), ns.EventStore, ns.Name)
	// Once a sequence is locked, nobody adds a receipt to it. Those of sequences that
	// others have created meanwhile may be deleted here, so these must go as well.
	for locked := -1; err == nil && locked != sequences.Found.Len(); {
		locked = sequences.Found.Len()
		count(&dropped.Receipts, &schema.EffectReceiptTable.Table, ns.EventStore, ns.Name)
		if err == nil {
			err = tx.Read(ctx, &sequences.Read)
		}
	}
	var others int64
	for s := range sequences.Each {
		count(&others, &schema.TagTable.Table, s.Key)
		count(&others, &schema.ClaimTable.Table, s.Key)
		count(&dropped.Events, &schema.EventTable.Table, s.Key)
		count(&dropped.Sequences, &schema.SequenceTable.Table, s.Key)
	}
	for o := range watching.Each {
		count(&others, &schema.PartitionTable.Table, o.Key)
		count(&others, &schema.SkipTable.Table, o.Key)
		count(&dropped.Observers, &schema.ObserverTable.Table, o.Key)
	}
	return dropped, err
}

func errDropUnfinished(ns countersign.Namespace) error {
	return &store.UnavailableError{Reason: fmt.Sprintf("namespace %q is being dropped: if that was interrupted, call DropNamespace again or run retention", ns.Name)}
}

func (e *Events) dropInSteps(ctx context.Context, ns countersign.Namespace) (eventlog.Dropped, error) {
	eraser := erasure.Eraser{DB: e.db, Limit: e.maxDeletes, Unknown: func(err error) error {
		return &eventlog.UnknownOutcomeError{Op: eventlog.OpDropNamespace, Err: err}
	}}
	return eraser.DropNamespace(ctx, ns)
}

// readDrops returns the properties of the unfinished drops that concern the requests. An append to a sequence that exists need not
// ask: a drop deletes receipts only after all sequences.
func (b *appendBatch) readDrops(ctx context.Context, tx driver.Tx) (unfinished map[string]bool, err error) {
	read := table.Find(schema.PropertyByName)
	for _, a := range b.appends {
		if name, ok := a.Sequence(); ok && b.sequences[name].slice.Exists {
			continue
		}
		name := erasure.NamespaceProperty(a.namespace())
		if _, asked := unfinished[name]; !asked {
			txn.Put(&unfinished, name, false)
			read.Add(schema.PropertyRow{Name: name})
		}
	}
	if unfinished == nil {
		return nil, nil
	}
	err = tx.Read(ctx, &read.Read)
	for row := range read.Each {
		unfinished[row.Name] = true
	}
	return unfinished, err
}
