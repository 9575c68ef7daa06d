package prune

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	purgeAnswer       = table.With(lockAnswer, table.Locked, table.SkipLocked, table.Show(answerColumns))
	purgeAnswersAfter = table.NewQuery(schema.AnswerTable, "handler", "message_id",
		table.Locked, table.SkipLocked, table.Show(answerColumns))
)

// errNeedsAnswers rolls back a purge, because only its answers can say what becomes of some letters or refusals.
var errNeedsAnswers = errors.New("engine: the purged answers are still needed")

// rowsPerLookUp is about how many rows a server scans in the time in which it finds one by its key.
const rowsPerLookUp = 8

// An answerScan is what a step has found after its cursor.
type answerScan struct {
	expiry
	after   schema.AnswerRow
	old     []schema.AnswerRow // in the order of their keys
	scanned int
}

// purge deletes old answers without reading them first, and returns them. It leaves those that are locked.
func (s answerScan) purge(ctx context.Context, tx driver.Purger) ([]schema.AnswerRow, error) {
	reads, purges := planPurges(s)
	if err := tx.Purge(ctx, purges...); err != nil {
		return nil, err
	}
	var rows []schema.AnswerRow
	for _, read := range reads {
		if rows == nil { // most purges have one range
			rows = read.Rows()
		} else {
			rows = append(rows, read.Rows()...)
		}
	}
	if len(rows) == 0 {
		return nil, nil
	}
	failed, refused, err := ledger.FindMentioned(ctx, tx, rows)
	if err != nil {
		return nil, err
	}
	if len(refused) > 0 {
		return nil, errNeedsAnswers
	}
	ids, err := s.readIDs(ctx, tx, rows)
	if err != nil {
		return nil, err
	}
	rows = schema.WithMessageIDs(rows, ids)
	if len(failed) > 0 {
		if err := ledger.ForgetFailures(ctx, tx, failed); err != nil {
			return nil, err
		}
	}
	writes, err := replaceAnswers(ctx, tx, rows, ids, nil)
	if err != nil {
		return nil, err
	}
	return rows, tx.Write(ctx, writes...)
}

// planPurges returns a range for each handler with many old answers, if those are dense, and the keys of the others.
func planPurges(s answerScan) (reads []*table.Read[schema.AnswerRow], purges []driver.Purge) {
	isOld := []driver.Bound{
		table.AtMost(schema.AnswerTable, "published_at", s.cut.UnixMicro()),
		table.AtMost(schema.AnswerTable, "answered_at", s.cut.UnixMicro()),
	}
	byKey := table.Find(purgeAnswer)
	for rest := s.old; len(rest) > 0; {
		n := slices.IndexFunc(rest, func(row schema.AnswerRow) bool { return row.Handler != rest[0].Handler })
		if n < 0 {
			n = len(rest)
		}
		run := rest[:n]
		rest = rest[n:]
		if n < rowsPerLookUp || len(s.old)*rowsPerLookUp < s.scanned {
			for _, row := range run {
				byKey.Add(row)
			}
			continue
		}
		read := table.Find(purgeAnswersAfter, s.startOf(run[0].Handler))
		read.Limit = n
		reads = append(reads, read)
		purges = append(purges, read.Purge(append(slices.Clip(isOld), table.AtMost(schema.AnswerTable, "message_id", run[n-1].ID))...))
	}
	return append(reads, byKey), append(purges, byKey.Purge(isOld...))
}

// startOf returns the key after which the scan has read the answers of a handler. No range includes its watermark.
func (s answerScan) startOf(handler string) (start schema.AnswerRow) {
	if handler == s.after.Handler {
		return s.after
	}
	start.Handler = handler
	return start
}

var (
	messageIDOf     = table.NewQuery(schema.MessageIDTable, "handler message_id", "")
	messageIDsAfter = table.NewQuery(schema.MessageIDTable, "", "handler message_id", table.Show("handler message_id"))
)

// readIDs returns the rows that accompany some answers. It looks none up if their part of that table is empty.
func (s answerScan) readIDs(ctx context.Context, db driver.Reader, rows []schema.AnswerRow) ([]schema.MessageIDRow, error) {
	first := table.Find(messageIDsAfter, schema.MessageIDOf(s.startOf(s.old[0].Handler)))
	first.Limit = 1
	if err := db.Read(ctx, &first.Read); err != nil || first.Found.Len() == 0 {
		return nil, err
	}
	if last := s.old[len(s.old)-1]; driver.Compare(first.Found.Row(0), []any{last.Handler, last.ID}) > 0 {
		return nil, nil
	}
	ids := table.Find(messageIDOf)
	for _, row := range rows {
		ids.Add(schema.MessageIDOf(row))
	}
	err := db.Read(ctx, &ids.Read)
	return ids.Rows(), err
}

// without returns the old answers that are not among some rows.
func (s answerScan) without(rows []schema.AnswerRow) (left []schema.AnswerRow) {
	compareKeys := func(a, b schema.AnswerRow) int {
		return cmp.Or(strings.Compare(a.Handler, b.Handler), strings.Compare(a.ID, b.ID))
	}
	isGone := make([]bool, len(s.old))
	for _, row := range rows {
		if i, isOld := slices.BinarySearchFunc(s.old, row, compareKeys); isOld {
			isGone[i] = true
		}
	}
	for i, row := range s.old {
		if !isGone[i] {
			left = append(left, row)
		}
	}
	return left
}
