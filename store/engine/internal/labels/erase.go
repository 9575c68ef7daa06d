package labels

import (
	"context"
	"errors"

	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/answers"
	"github.com/countersign/countersign/store/engine/internal/jobs/joberase"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var lockLabel = table.With(schema.LabelByKey, table.Locked)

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
		if r.Kind != inspect.LabelledJob {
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
