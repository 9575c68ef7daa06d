package inspector

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/inspector/history"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var phaseAt = table.With(schema.OccurrenceAt, table.Show("queue_key number phase"))

// ReadFlowNotes implements [inspect.Reader]. It passes over damaged receipts, which Verify reports.
func (in *inspector) ReadFlowNotes(ctx context.Context, jobs []occurrence.Occurrence) (map[string]inspect.FlowNote, error) {
	read := table.Find(jobqueue.ReceiptByKey)
	for _, o := range jobs {
		read.Add(receipt.Receipt{Key: entryKey(flowstore.ListOfUnread, o)})
		if isUnfinished(o) { // an older release leaves the entry when it ends the flow
			read.Add(receipt.Receipt{Key: entryKey(flowstore.ListOfWarnings, o)})
		}
		if o.State == occurrence.Waiting && o.WaitReason != "" {
			read.Add(receipt.Receipt{Key: history.HeadKey(o.Scope, o.ID)})
		}
	}
	if err := in.db.Read(ctx, &read.Read); err != nil || read.Found.Len() == 0 {
		return nil, err
	}
	found := map[receipt.Key]receipt.Receipt{}
	for r := range read.Each {
		found[r.Key] = r
	}
	notes := map[string]inspect.FlowNote{}
	var withUnread []occurrence.Occurrence
	for _, o := range jobs {
		var note inspect.FlowNote
		if entry, isListed := found[entryKey(flowstore.ListOfUnread, o)]; isListed {
			content, _ := flowstore.DecodeUnreadEntry(entry)
			note.Unread = content.Signals
			withUnread = append(withUnread, o)
		}
		if entry, isListed := found[entryKey(flowstore.ListOfWarnings, o)]; isListed {
			note.Warning, _ = flowstore.DecodeAs[flowstore.Warning](entry)
		}
		if head, isRead := found[history.HeadKey(o.Scope, o.ID)]; isRead {
			note.First = history.FirstOfHead(head, o.Epoch)
		}
		notes[o.ID] = note
	}
	return notes, in.completeUnread(ctx, withUnread, notes)
}

// completeUnread adds the names of overlooked signals to the notes of some flows with unread signals. It also takes the signals of a
// pruned flow out, because an older release leaves its entry.
func (in *inspector) completeUnread(ctx context.Context, jobs []occurrence.Occurrence, notes map[string]inspect.FlowNote) error {
	if len(jobs) == 0 {
		return nil
	}
	if _, err := in.keysOf(ctx, nil); err != nil {
		return err
	}
	phases := table.Find(phaseAt)
	rounds := table.Find(jobqueue.ReceiptByKey)
	for _, o := range jobs {
		phases.Add(schema.OccurrenceRowAt(in.keys[o.Scope], o.Number))
		if isUnfinished(o) {
			rounds.Add(receipt.Receipt{Key: jobstep.Key(o.Scope, o.ID, jobstep.FlowRound, flowstore.HeadName)})
		}
	}
	if err := in.db.Read(ctx, &phases.Read, &rounds.Read); err != nil {
		return err
	}
	for r := range rounds.Each {
		round, _ := flowstore.DecodeAs[flowstore.Round](r)
		note := notes[r.Key.Occurrence]
		note.Overlooked = round.Overlooked
		notes[r.Key.Occurrence] = note
	}
	isKept := map[jobqueue.JobKey]bool{}
	for row := range phases.Each {
		isKept[jobqueue.KeyOf(row)] = row.Phase < schema.Pruned
	}
	for _, o := range jobs {
		if !isKept[jobqueue.JobKey{Queue: in.keys[o.Scope], Number: o.Number}] {
			delete(notes, o.ID)
		}
	}
	return nil
}

func isUnfinished(o occurrence.Occurrence) bool {
	return o.State == occurrence.Waiting || o.State == occurrence.InProgress
}

func entryKey(list flowstore.List, o occurrence.Occurrence) receipt.Key {
	return list.Key(o.Scope, o.Trigger, o.Number, o.ID)
}

// FindOldSteps implements [inspect.Reader].
func (in *inspector) FindOldSteps(ctx context.Context, flows []occurrence.ReadOccurrence, now time.Time) (map[string]inspect.OldStep, error) {
	return history.FindOldSteps(ctx, in.db, flows, now)
}

// ReadUndos implements [inspect.Reader].
func (in *inspector) ReadUndos(ctx context.Context, flows []occurrence.ReadOccurrence) (map[string]inspect.Undos, error) {
	return history.ReadUndos(ctx, in.db, flows)
}
