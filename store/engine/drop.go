package engine

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// A large namespace is dropped as an erasure. Deleting the rows of its sequences, its observers and its queue hides all that begins
// with their keys. Effect receipts begin with the namespace's name instead, so a new one can't be told from an old one. That is why
// the namespace takes no appends and no requests for receipts until the drop has ended.
var (
	namespaceReceipts = childOf(effectReceiptTable, 2)
	sequenceKeysIn    = sequenceTable.query("event_store namespace", "").show("sequence_key")
	observerKeysIn    = observerTable.query("event_store namespace", "").show("observer_key")
)

// lateJobsTime is longer than a transaction lasts on a database that limits their duration.
const lateJobsTime = time.Hour

func errDropUnfinished(ns countersign.Namespace) error {
	return &store.UnavailableError{Reason: fmt.Sprintf("namespace %q is being dropped: if that was interrupted, call DropNamespace again or run retention", ns.Name)}
}

// needsSteps reports whether a namespace is too large for one transaction, or its drop has begun.
func (e *Events) needsSteps(ctx context.Context, ns countersign.Namespace) (bool, error) {
	if e.maxDeletes == 0 || e.settlement != nil {
		return false, nil
	}
	begun := storeByName.find(storeRow{Name: namespaceErasure(ns)})
	queue := queueByScope.find(queueRow{Scope: ns.Scope()})
	sequences := readPrefix(&sequenceKeysIn.Query, e.maxDeletes, ns.EventStore, ns.Name)
	observers := readPrefix(&observerKeysIn.Query, e.maxDeletes, ns.EventStore, ns.Name)
	receipts := readPrefix(namespaceReceipts.keys, e.maxDeletes, ns.EventStore, ns.Name)
	for _, read := range []*driver.Read{&begun.Read, &queue.Read, &sequences, &observers, &receipts} { // an estimate needs no common snapshot
		if err := e.db.Read(ctx, read); err != nil {
			return false, err
		}
	}
	if begun.Found.Len() > 0 {
		return true, nil
	}
	budget := e.maxDeletes - receipts.Found.Len()
	for _, p := range parentsIn(&queue.Read, &sequences, &observers) {
		for _, t := range childTables[p.Table] {
			if budget <= 0 {
				return true, nil
			}
			children := readPrefix(t.keys, budget, p.Key)
			if err := e.db.Read(ctx, &children); err != nil {
				return false, err
			}
			budget -= children.Found.Len() + queryCost
		}
	}
	return budget <= 0, nil
}

// parentsIn returns the rows that the reads have found. Their first column must be the key.
func parentsIn(reads ...*driver.Read) (all []parent) {
	for _, r := range reads {
		for i := range r.Found.Len() {
			all = append(all, parent{Table: r.Table.Name, Key: r.Found.Row(i)[0].(int64)})
		}
	}
	return all
}

// dropInSteps begins the drop of a namespace, or joins one that has begun, and finishes it.
func (e *Events) dropInSteps(ctx context.Context, ns countersign.Namespace) (eventlog.Dropped, error) {
	name := namespaceErasure(ns)
	steps := eraser{db: e.db, limit: e.maxDeletes, unknown: func(err error) error {
		return &eventlog.UnknownOutcomeError{Op: eventlog.OpDropNamespace, Err: err}
	}}
	err := change(ctx, e.db, func(ctx context.Context, tx driver.Tx) error {
		before, err := readProperty(ctx, tx, lockProperty, name)
		if err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		first := erasureStep{erasure: &erasure{EventStore: ns.EventStore, Namespace: ns.Name, Since: now.UTC()}, tx: tx, budget: e.maxDeletes}
		if before != "" {
			first.erasure, err = decodeErasure(before)
			if err != nil {
				return err
			}
		}
		if err := first.detachQueue(ctx, now); err != nil {
			return err
		}
		if err := first.detachSequences(ctx); err != nil {
			return err
		}
		steps.dropped = first.dropped
		return writeProperty(ctx, tx, name, before, first.row(name).Value)
	}, steps.unknown)
	if err == nil {
		err = steps.finish(ctx, name)
	}
	if err != nil {
		return eventlog.Dropped{}, err
	}
	return steps.dropped, nil
}

// detachQueue hides the jobs of the namespace. Those that are recorded later get a new queue, and stay.
//
// Recording locks nothing, so a transaction that is open now can still add a job to the old queue. No request finds that job, and a
// second erasure deletes it later.
func (s *erasureStep) detachQueue(ctx context.Context, now time.Time) error {
	queue := queueByScope.find(queueRow{Scope: s.namespace().Scope()})
	if err := s.tx.Read(ctx, &queue.Read); err != nil || queue.Found.Len() == 0 {
		return err
	}
	row := queue.row(0)
	if _, err := s.tx.DeleteAll(ctx, &laneTable.Table, row.Key); err != nil { // claims lock these, so none can follow
		return err
	}
	second := erasure{Since: s.Since, NotBefore: now.Add(lateJobsTime).UTC(), Parents: parentsIn(&queue.Read)}
	s.Parents = append(s.Parents, second.Parents...)
	return s.tx.Write(ctx, queueTable.deletes(row).Write, storeTable.put(second.row(fmt.Sprint(erasurePrefix, "queue/", row.Key))).Write)
}

// detachSequences hides a page of the namespace's sequences, and one of its observers. The observers wait for the last sequences:
// one that lost its cursor sooner would get their events again.
func (s *erasureStep) detachSequences(ctx context.Context) error {
	sequences := sequencesIn.find(sequenceRow{Sequence: eventlog.Sequence{Namespace: s.namespace()}})
	sequences.Limit = s.budget
	if err := s.tx.Read(ctx, &sequences.Read); err != nil {
		return err
	}
	observers := observersIn.find(observerIn(s.namespace()))
	observers.Limit = s.budget
	if sequences.Found.Len() < sequences.Limit {
		if err := s.tx.Read(ctx, &observers.Read); err != nil {
			return err
		}
	}
	found := parentsIn(&sequences.Read, &observers.Read)
	s.Parents = append(s.Parents, found...)
	s.budget -= len(found)
	s.dropped.Sequences += int64(sequences.Found.Len())
	s.dropped.Observers += int64(observers.Found.Len())
	return s.tx.Write(ctx, sequenceTable.deletes(sequences.rows()...).Write, observerTable.deletes(observers.rows()...).Write)
}

// continueDrop deletes receipts, but only while the namespace has no sequence. A transaction from before the drop can have created
// one, and its events must not outlive their receipt.
func (s *erasureStep) continueDrop(ctx context.Context) (done bool, err error) {
	if err := s.detachSequences(ctx); err != nil || len(s.Parents) > 0 {
		return false, err
	}
	return s.deletePage(ctx, namespaceReceipts, s.EventStore, s.Namespace)
}

// readDrops returns the properties of the unfinished drops that concern the requests. An append to a sequence that exists need not
// ask: a drop deletes receipts only after all sequences.
func (b *appendBatch) readDrops(ctx context.Context, tx driver.Tx) (unfinished map[string]bool, err error) {
	read := storeByName.find()
	for _, a := range b.appends {
		if name, ok := a.Sequence(); ok && b.sequences[name].slice.Exists {
			continue
		}
		name := namespaceErasure(a.namespace())
		if _, asked := unfinished[name]; !asked {
			put(&unfinished, name, false)
			read.add(storeRow{Name: name})
		}
	}
	if unfinished == nil {
		return nil, nil
	}
	err = tx.Read(ctx, &read.Read)
	for row := range read.each {
		unfinished[row.Name] = true
	}
	return unfinished, err
}

func (a *appendRequest) namespace() countersign.Namespace {
	if name, ok := a.Sequence(); ok {
		return name.Namespace
	}
	return a.record.Namespace
}
