package erasure

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	sequenceKeysIn = table.NewQuery(schema.SequenceTable, "event_store namespace", "", table.Show("sequence_key"))
	observerKeysIn = table.NewQuery(schema.ObserverTable, "event_store namespace", "", table.Show("observer_key"))
)

// A large namespace is dropped as an erasure. Deleting the rows of its sequences, its observers and its queue hides all that begins
// with their keys. Effect receipts begin with the namespace's name instead, so a new one can't be told from an old one. That is why
// the namespace takes no appends and no requests for receipts until the drop has ended.
var namespaceReceipts = childOf(&schema.EffectReceiptTable.Table, 2)

// lateJobsTime is longer than a transaction lasts on a database that limits their duration.
const lateJobsTime = time.Hour

// NeedsSteps reports whether a namespace is too large for a transaction that deletes limit rows, or its drop has begun.
func NeedsSteps(ctx context.Context, r driver.Reader, ns countersign.Namespace, limit int) (bool, error) {
	begun := table.Find(schema.PropertyByName, schema.PropertyRow{Name: NamespaceProperty(ns)})
	queue := table.Find(schema.QueueByScope, schema.QueueRow{Scope: ns.Scope()})
	sequences := readPrefix(&sequenceKeysIn.Query, limit, ns.EventStore, ns.Name)
	observers := readPrefix(&observerKeysIn.Query, limit, ns.EventStore, ns.Name)
	receipts := readPrefix(namespaceReceipts.keys, limit, ns.EventStore, ns.Name)
	for _, read := range []*driver.Read{&begun.Read, &queue.Read, &sequences, &observers, &receipts} { // an estimate needs no common snapshot
		if err := r.Read(ctx, read); err != nil {
			return false, err
		}
	}
	if begun.Found.Len() > 0 {
		return true, nil
	}
	budget := limit - receipts.Found.Len()
	for _, p := range parentsIn(&queue.Read, &sequences, &observers) {
		for _, t := range childTables[p.Table] {
			if budget <= 0 {
				return true, nil
			}
			children := readPrefix(t.keys, budget, p.Key)
			if err := r.Read(ctx, &children); err != nil {
				return false, err
			}
			budget -= children.Found.Len() + queryCost
		}
	}
	return budget <= 0, nil
}

// DropNamespace begins the drop of a namespace, or joins one that has begun, and finishes it. It counts only what its own
// steps have deleted.
func (e *Eraser) DropNamespace(ctx context.Context, ns countersign.Namespace) (eventlog.Dropped, error) {
	err := txn.Run(ctx, e.DB, func(ctx context.Context, tx driver.Tx) error { return e.beginDrop(ctx, tx, ns) }, e.Unknown)
	if err != nil {
		return eventlog.Dropped{}, err
	}
	if err := e.finish(ctx, NamespaceProperty(ns)); err != nil {
		return eventlog.Dropped{}, err
	}
	return e.dropped, nil
}

// beginDrop hides the queue and the first sequences of a namespace, deletes the rows of its workers, and stores the erasure.
func (e *Eraser) beginDrop(ctx context.Context, tx driver.Tx, ns countersign.Namespace) error {
	name := NamespaceProperty(ns)
	before, err := txn.ReadProperty(ctx, tx, schema.LockProperty, name)
	if err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	first := step{Erasure: &Erasure{EventStore: ns.EventStore, Namespace: ns.Name, Since: now.UTC()}, tx: tx, budget: e.Limit}
	if before != "" {
		first.Erasure, err = decode(before)
		if err != nil {
			return err
		}
	}
	if err := first.detachQueue(ctx, now); err != nil {
		return err
	}
	if err := jobqueue.DropWorkers(ctx, tx, ns.Scope()); err != nil {
		return err
	}
	if err := first.detachSequences(ctx); err != nil {
		return err
	}
	e.dropped = first.dropped
	return txn.WriteProperty(ctx, tx, name, before, first.row(name).Value)
}

// parentsIn returns the rows that the reads have found. Their first column must be the key.
func parentsIn(reads ...*driver.Read) (all []Parent) {
	for _, r := range reads {
		for i := range r.Found.Len() {
			all = append(all, Parent{Table: r.Table.Name, Key: r.Found.Row(i)[0].(int64)})
		}
	}
	return all
}

// detachQueue hides the jobs of the namespace. Those that are recorded later get a new queue, and stay.
//
// Recording locks nothing, so a transaction that is open now can still add a job to the old queue. No request finds that job, and a
// second erasure deletes it later.
func (s *step) detachQueue(ctx context.Context, now time.Time) error {
	queue := table.Find(schema.QueueByScope, schema.QueueRow{Scope: s.DroppedNamespace().Scope()})
	if err := s.tx.Read(ctx, &queue.Read); err != nil || queue.Found.Len() == 0 {
		return err
	}
	row := queue.Row(0)
	if _, err := s.tx.DeleteAll(ctx, &schema.QueueTriggerTable.Table, row.Key); err != nil { // claims lock these, so none can follow
		return err
	}
	second := Erasure{Since: s.Since, NotBefore: now.Add(lateJobsTime).UTC(), Parents: parentsIn(&queue.Read)}
	s.Parents = append(s.Parents, second.Parents...)
	return s.tx.Write(ctx, table.Delete(schema.QueueTable, row).Write, table.Put(schema.PropertyTable, second.row(fmt.Sprint(erasurePrefix, "queue/", row.Key))).Write)
}

// detachSequences hides a page of the namespace's sequences, and one of its observers. The observers wait for the last sequences:
// one that lost its cursor sooner would get their events again.
func (s *step) detachSequences(ctx context.Context) error {
	sequences := table.Find(schema.SequencesIn, schema.SequenceRow{Sequence: eventlog.Sequence{Namespace: s.DroppedNamespace()}})
	sequences.Limit = s.budget
	if err := s.tx.Read(ctx, &sequences.Read); err != nil {
		return err
	}
	observers := table.Find(schema.ObserversIn, schema.ObserverIn(s.DroppedNamespace()))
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
	return s.tx.Write(ctx, table.Delete(schema.SequenceTable, sequences.Rows()...).Write, table.Delete(schema.ObserverTable, observers.Rows()...).Write)
}

// continueDrop deletes receipts, but only while the namespace has no sequence. A transaction from before the drop can have created
// one, and its events must not outlive their receipt.
func (s *step) continueDrop(ctx context.Context) (done bool, err error) {
	if err := s.detachSequences(ctx); err != nil || len(s.Parents) > 0 {
		return false, err
	}
	return s.deletePage(ctx, namespaceReceipts, s.EventStore, s.Namespace)
}

// Drops finds out which namespaces are being dropped in several transactions. Those would delete the steps of a new job.
type Drops struct {
	read       *table.Read[schema.PropertyRow]
	isPossible bool
}

// FindDrops starts the read. isPossible is false if the database drops a namespace in one transaction, and then the read stays empty.
func FindDrops(isPossible bool) Drops {
	return Drops{read: table.Find(schema.PropertyByName), isPossible: isPossible}
}

// Add asks for a namespace.
func (d Drops) Add(ns countersign.Namespace) {
	if !d.isPossible {
		return
	}
	name := NamespaceProperty(ns)
	if !slices.Contains(d.read.LookUps.Values, any(name)) {
		d.read.Add(schema.PropertyRow{Name: name})
	}
}

// Read returns the read, for the caller to carry out.
func (d Drops) Read() *driver.Read { return &d.read.Read }

// Check returns an error if the namespace is being dropped.
func (d Drops) Check(ns countersign.Namespace) error {
	for row := range d.read.Each {
		if row.Name == NamespaceProperty(ns) {
			return &store.UnavailableError{Reason: "the job's namespace is being dropped"}
		}
	}
	return nil
}
