package labels

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/answers"
	"github.com/countersign/countersign/store/engine/internal/inspector/recent"
	"github.com/countersign/countersign/store/engine/internal/jobs/joberase"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	lockLabel    = table.With(schema.LabelByKey, table.Locked)
	lockSchedule = table.NewQuery(schema.ScheduleTable, "queue_key schedule_id", "", table.Locked)
)

func unknownErasure(err error) error { return &audit.UnknownOutcomeError{Err: err} }

// Erase implements [inspect.Labels]. A flow takes several transactions, so the label of a job is deleted in a later one.
func Erase(ctx context.Context, h *txn.Handle, r inspect.Labelled, operator, reason string) (hadData bool, err error) {
	row := schema.LabelRow{LabelledKey: r.LabelledKey}
	if r.Kind == inspect.LabelledJob && r.Record != "" {
		req := occurrence.EraseOccurrence{Scope: r.Job.Scope, ID: r.Job.ID(), Operator: operator, Reason: reason}
		erased, err := joberase.EraseUnaudited(ctx, h, req)
		if _, isGone := errors.AsType[*occurrence.UnknownOccurrenceError](err); err != nil && !isGone {
			return false, err
		}
		hadData = err == nil && !erased.Already
	}
	err = txn.Run(ctx, h.DB, func(ctx context.Context, tx driver.Tx) (err error) {
		switch {
		case r.Kind == inspect.LabelledSchedule && r.Record != "":
			hadData, err = removeSchedule(ctx, tx, r)
			return err
		case r.Kind == inspect.LabelledSchedule || r.Kind == inspect.LabelledOwner:
			return deleteOrphans(ctx, tx, []schema.LabelRow{row})
		case r.Kind != inspect.LabelledJob:
			if hadData, err = eraseReceived(ctx, tx, row); err != nil {
				return err
			}
		}
		gone := []schema.LabelRow{row}
		if r.Kind == inspect.LabelledEvidence { // a later delivery can need its label
			if gone, err = orphansAmong(ctx, tx, gone); err != nil || len(gone) == 0 {
				return err
			}
		}
		return deleteLabels(ctx, tx, gone)
	}, unknownErasure)
	return hadData && err == nil, err
}

// removeSchedule removes a schedule with its labels, unless it has got another subject since it was listed.
func removeSchedule(ctx context.Context, tx driver.Tx, r inspect.Labelled) (isRemoved bool, err error) {
	scope := scopeOf(r.LabelledKey)
	queues, err := table.Get(ctx, tx, schema.QueueByScope, 0, schema.QueueRow{Scope: scope})
	if err != nil || len(queues) == 0 {
		return false, err
	}
	stored := table.Find(lockSchedule, scheduleAt(queues[0].Key, r.C))
	label := table.Find(schema.LabelByKey, schema.LabelRow{LabelledKey: r.LabelledKey})
	if err := tx.Read(ctx, &stored.Read, &label.Read); err != nil {
		return false, err
	}
	if stored.Found.Len() == 0 || schema.LabelsByKey(label)[r.LabelledKey].Subject != r.Subject {
		return false, nil
	}
	ticks, err := labelTicks(ctx, tx, scope, stored.Row(0), r.Subject)
	if err != nil {
		return false, err
	}
	if err := tx.Write(ctx, table.Delete(schema.ScheduleTable, stored.Row(0)).Write, schema.DeleteScheduleLabels(scope, r.C)); err != nil {
		return false, err
	}
	return true, tx.Write(ctx, ticks.Put())
}

// labelTicks returns labels for the recent ticks that lack the schedule's subject, because they are older than it, or
// because an older release has recorded them. A tick with another payload can be that of an earlier schedule with the
// same id, so it gets none.
func labelTicks(ctx context.Context, tx driver.Tx, scope countersign.Scope, schedule schema.ScheduleRow, subject string) (added schema.LabelRows, err error) {
	ticks, err := recent.Ticks(ctx, tx, schedule)
	if err != nil {
		return nil, err
	}
	found := table.Find(schema.LabelByKey)
	for _, tick := range ticks {
		found.Add(schema.LabelRow{LabelledKey: schema.JobLabelKey(scope, tick.Number)})
	}
	if err := tx.Read(ctx, &found.Read); err != nil {
		return nil, err
	}
	labels := schema.LabelsByKey(found)
	payload := jsonvalue.Identity(nil, schedule.Tick(time.Time{}).Payload, false)
	for _, tick := range ticks {
		key := schema.JobLabelKey(scope, tick.Number)
		if labels[key].Subject != "" {
			continue
		}
		jobs, err := table.Get(ctx, tx, schema.OccurrenceAt, 0, schema.OccurrenceRowAt(schedule.Queue, tick.Number))
		if err != nil {
			return nil, err
		}
		if len(jobs) > 0 && len(jobs[0].Payload) > 0 && bytes.Equal(jsonvalue.Identity(nil, jobs[0].Payload, false), payload) {
			added.Add(key, datasubject.Label{Subject: subject})
		}
	}
	return added, nil
}

// eraseReceived erases what is stored about a message that has come in, if the label still leads to it.
func eraseReceived(ctx context.Context, tx driver.Tx, label schema.LabelRow) (hadData bool, err error) {
	found := records{}
	if err := found.readReceived(ctx, tx, []schema.LabelRow{label}); err != nil || found[label.LabelledKey].Record == "" {
		return false, err
	}
	switch label.Kind {
	case inspect.LabelledAnswer:
		return eraseAnswer(ctx, tx, label.LabelledKey)
	case inspect.LabelledFailure:
		return true, tx.Write(ctx, table.Delete(schema.FailureTable, failureOf(label.LabelledKey)).Write)
	case inspect.LabelledLetter:
		return true, ledger.EraseLetter(ctx, tx, label.A, label.C)
	case inspect.LabelledRefusal:
		return true, tx.Write(ctx, table.Delete(schema.RefusedTable, refusalOf(label.LabelledKey)).Write)
	default:
		return ledger.EraseReason(ctx, tx, label.A)
	}
}

// eraseAnswer also deletes what the message's earlier attempts have left. Those can have failed before the handler named the subject.
func eraseAnswer(ctx context.Context, tx driver.Tx, key inspect.LabelledKey) (hadData bool, err error) {
	row, err := answers.LockToErase(ctx, tx, once.Key{Handler: key.A, ID: key.B})
	if err != nil || row == nil {
		return false, err
	}
	handled := ledger.PayloadsOf([]schema.AnswerRow{*row})
	if err := ledger.ForgetFailures(ctx, tx, handled); err != nil {
		return false, err
	}
	if err := ledger.DeleteHandled(ctx, tx, handled); err != nil {
		return false, err
	}
	return answers.Erase(ctx, tx, *row)
}

// deleteLabels leaves a label that a later record with the same id has replaced.
func deleteLabels(ctx context.Context, tx driver.Tx, rows []schema.LabelRow) error {
	held := table.Find(lockLabel, rows...)
	if err := tx.Read(ctx, &held.Read); err != nil {
		return err
	}
	stored := schema.LabelsByKey(held)
	gone := table.Delete(schema.LabelTable)
	for _, row := range rows {
		if _, isSame := stored[row.LabelledKey]; isSame {
			gone.Add(row)
		}
	}
	return tx.Write(ctx, gone.Write)
}
