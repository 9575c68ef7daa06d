package ledger

import (
	"context"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Evidence has a label for two purposes. Its reason can quote the message, so an erasure must find it. And a later
// delivery through a gate can commit locally or store a dead letter without the handler that has named the subject.

// HasReason reports whether evidence has a reason that is not erased.
func HasReason(r ack.Record) bool { return r.Reason != "" && r.Reason != erasedReason }

// PassesOnLabel reports whether evidence is that of a gate, which may still do more than acknowledge its message.
// The calls of jobs are left out, because a job has a label of its own.
func PassesOnLabel(r ack.Record) bool {
	_, _, isCall := jobstep.ParseCallKey(r.Key)
	return !isCall && !ack.Decide(r).Acknowledge
}

// readLabelsToPassOn returns by key the labels that the admissions among the requests can inherit from their records.
// It reads nothing for first deliveries, and for duplicates that only need an acknowledgment.
func readLabelsToPassOn(ctx context.Context, tx driver.Tx, requests []*ledgerRequest, known map[string]*ack.Record) (map[string]datasubject.Label, error) {
	found := table.Find(schema.LabelByKey)
	labels := map[string]datasubject.Label{}
	for _, r := range requests {
		_, isAsked := labels[r.key]
		if record := known[r.key]; r.admit != nil && record != nil && !isAsked && PassesOnLabel(*record) {
			labels[r.key] = datasubject.Label{}
			found.Add(schema.LabelRow{LabelledKey: schema.EvidenceLabelKey(*record)})
		}
	}
	if len(labels) == 0 {
		return labels, nil
	}
	err := tx.Read(ctx, &found.Read)
	for row := range found.Each {
		if row.LabelledKey == schema.EvidenceLabelKey(*known[row.A]) { // else it is that of a pruned record
			labels[row.A] = row.Label
		}
	}
	return labels, err
}

// inherit gives a decided admission the label of its record. A conflict gets none, because it is another message.
func (r *ledgerRequest) inherit(stored datasubject.Label) {
	r.inherited = datasubject.Label{}
	if r.admit != nil && stored.Subject != "" && (r.refused == "" || r.refused == ack.Exhausted) {
		r.inherited = stored
		r.label = stored
	}
}

// namesSubject reports whether a decided request stores the steps of a handler that has a data subject.
func (r *ledgerRequest) namesSubject() bool {
	hasSteps := r.admit == nil || len(r.admit.Steps) > 0
	return r.label.Subject != "" && hasSteps && r.Err == nil && r.refused == "" && r.advance.Operator == ""
}

// evidenceLabels has for each key of a batch the decided request whose label counts.
type evidenceLabels map[string]*ledgerRequest

func (all evidenceLabels) note(r *ledgerRequest) {
	if earlier := all[r.key]; r.label.Subject != "" && (earlier == nil || r.namesSubject() || !earlier.namesSubject()) {
		all[r.key] = r
	}
}

// toStore returns the label that is written with a changed record, or the zero label. before is nil for a new record.
func (all evidenceLabels) toStore(before *ack.Record, after ack.Record) datasubject.Label {
	r := all[after.Key]
	hasNewReason := after.Reason != "" && (before == nil || after.Reason != before.Reason)
	if r != nil && (hasNewReason || r.namesSubject() && PassesOnLabel(after)) {
		return r.label
	}
	return datasubject.Label{}
}
