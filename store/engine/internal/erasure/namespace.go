package erasure

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A large namespace is dropped as an erasure. Deleting the rows of its sequences, its observers and its queue hides all that begins
// with their keys. Effect receipts begin with the namespace's name instead, so a new one can't be told from an old one. That is why
// the namespace takes no appends and no requests for receipts until the drop has ended.
var NamespaceReceipts = childOf(schema.EffectReceiptTable, 2)

// lateJobsTime is longer than a transaction lasts on a database that limits their duration.
const lateJobsTime = time.Hour

// ParentsIn returns the rows that the reads have found. Their first column must be the key.
func ParentsIn(reads ...*driver.Read) (all []Parent) {
	for _, r := range reads {
		for i := range r.Found.Len() {
			all = append(all, Parent{Table: r.Table.Name, Key: r.Found.Row(i)[0].(int64)})
		}
	}
	return all
}

// DetachQueue hides the jobs of the namespace. Those that are recorded later get a new queue, and stay.
//
// Recording locks nothing, so a transaction that is open now can still add a job to the old queue. No request finds that job, and a
// second erasure deletes it later.
func (s *Step) DetachQueue(ctx context.Context, now time.Time) error {
	queue := schema.QueueByScope.Find(schema.QueueRow{Scope: s.DroppedNamespace().Scope()})
	if err := s.Tx.Read(ctx, &queue.Read); err != nil || queue.Found.Len() == 0 {
		return err
	}
	row := queue.Row(0)
	if _, err := s.Tx.DeleteAll(ctx, &schema.QueueTriggerTable.Table, row.Key); err != nil { // claims lock these, so none can follow
		return err
	}
	second := Erasure{Since: s.Since, NotBefore: now.Add(lateJobsTime).UTC(), Parents: ParentsIn(&queue.Read)}
	s.Parents = append(s.Parents, second.Parents...)
	return s.Tx.Write(ctx, schema.QueueTable.Delete(row).Write, schema.PropertyTable.Put(second.Row(fmt.Sprint(erasurePrefix, "queue/", row.Key))).Write)
}

// DetachSequences hides a page of the namespace's sequences, and one of its observers. The observers wait for the last sequences:
// one that lost its cursor sooner would get their events again.
func (s *Step) DetachSequences(ctx context.Context) error {
	sequences := schema.SequencesIn.Find(schema.SequenceRow{Sequence: eventlog.Sequence{Namespace: s.DroppedNamespace()}})
	sequences.Limit = s.Budget
	if err := s.Tx.Read(ctx, &sequences.Read); err != nil {
		return err
	}
	observers := schema.ObserversIn.Find(schema.ObserverIn(s.DroppedNamespace()))
	observers.Limit = s.Budget
	if sequences.Found.Len() < sequences.Limit {
		if err := s.Tx.Read(ctx, &observers.Read); err != nil {
			return err
		}
	}
	found := ParentsIn(&sequences.Read, &observers.Read)
	s.Parents = append(s.Parents, found...)
	s.Budget -= len(found)
	s.Dropped.Sequences += int64(sequences.Found.Len())
	s.Dropped.Observers += int64(observers.Found.Len())
	return s.Tx.Write(ctx, schema.SequenceTable.Delete(sequences.Rows()...).Write, schema.ObserverTable.Delete(observers.Rows()...).Write)
}

// continueDrop deletes receipts, but only while the namespace has no sequence. A transaction from before the drop can have created
// one, and its events must not outlive their receipt.
func (s *Step) continueDrop(ctx context.Context) (done bool, err error) {
	if err := s.DetachSequences(ctx); err != nil || len(s.Parents) > 0 {
		return false, err
	}
	return s.deletePage(ctx, NamespaceReceipts, s.EventStore, s.Namespace)
}
