package ledger

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Whoever answers a message knows nothing of its failed attempts, so that a success costs nothing. Instead, a count is
// obsolete if its message has an answer, or if that answer can have been pruned. Reads leave those out, and sweeps
// delete them. The count of a message with a spared provisional letter stays at any age, because it is that letter's
// alarm.

var (
	lockFailure       = table.NewQuery(schema.FailureTable, "handler message_id", "", table.Locked)
	failuresAfter     = table.NewQuery(schema.FailureTable, "", "handler message_id")
	failuresOfHandler = table.NewQuery(schema.FailureTable, "handler", "message_id")
	failuresOfMessage = table.NewQuery(schema.FailureTable, "message_id", "")
	failuresFrom      = table.NewQuery(schema.FailureTable, "", "message_id")
	answerHeads       = table.With(schema.AnswerByID, table.Show("handler message_id body_sum published_at answered_at"))
)

func answerOf(m deadletter.Message) schema.AnswerRow {
	return schema.AnswerRow{Record: once.Record{Key: once.Key{Handler: m.Handler, ID: m.ID}}}
}

func checkMessage(m deadletter.Message) error { return answerOf(m).Key.Check() }

// CountFailure implements [deadletter.Store].
func (l letters) CountFailure(ctx context.Context, m deadletter.Message, reason string) (attempts int, err error) {
	if err := cmp.Or(checkMessage(m), valid.Text("reason", reason, ack.MaxReasonBytes)); err != nil {
		return 0, err
	}
	label := datasubject.Of(ctx)
	err = l.change(ctx, m.ID, func(ctx context.Context, tx driver.Tx) error {
		attempts = 0
		known := table.Find(lockFailure, deadletter.Failure{Message: m})
		answer := schema.FindAnswers(answerHeads)
		answer.Add(m.Handler, m.ID)
		if err := tx.Read(ctx, &known.Read, &answer.Answers.Read, &answer.IDs.Read); err != nil || len(answer.Rows()) > 0 {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		now = eventrules.Microseconds(now)
		row := deadletter.Failure{Message: m, FirstAt: now}
		write := table.Insert(schema.FailureTable) // if another process creates it meanwhile, the transaction is repeated
		for row = range known.Each {
			write = table.Put(schema.FailureTable)
		}
		row.Attempts++
		row.Reason = reason
		row.LastAt = now
		write.Add(row)
		attempts = row.Attempts
		var labels schema.LabelRows
		labels.Add(schema.FailureLabelKey(row), label)
		return tx.Write(ctx, write.Write, labels.Put())
	})
	if err != nil {
		return 0, err
	}
	return attempts, nil
}

// ForgetFailure implements [deadletter.Store].
func (l letters) ForgetFailure(ctx context.Context, m deadletter.Message, sum deadletter.Sum) error {
	if err := checkMessage(m); err != nil {
		return err
	}
	return l.change(ctx, m.ID, func(ctx context.Context, tx driver.Tx) error { return ForgetFailures(ctx, tx, Payloads{m: {sum: sum}}) })
}

// DeleteFailure implements [deadletter.Store].
func (l letters) DeleteFailure(ctx context.Context, m deadletter.Message, by deadletter.Operator) (found bool, err error) {
	if err := cmp.Or(checkMessage(m), checkOperator(by)); err != nil {
		return false, err
	}
	err = l.change(ctx, m.ID, func(ctx context.Context, tx driver.Tx) (err error) {
		provisional, err := lockProvisionalOf(ctx, tx, m)
		if err != nil {
			return err
		}
		if err := checkNotReplaying(ctx, tx, provisional); err != nil {
			return err
		}
		found, err = DeleteFailuresOf(ctx, tx, m)
		if err != nil || !found {
			return err
		}
		return recordErasure(ctx, tx, countersign.NewSubject(countersign.MessageSubject, m.Handler, m.ID), by)
	})
	return found && err == nil, err
}

// ForgetFailures deletes the counts of messages, and their provisional letters with these payloads.
func ForgetFailures(ctx context.Context, tx driver.Tx, payloads Payloads) error {
	_, err := deleteFailures(ctx, tx, payloads.sorted(), payloads.has)
	return err
}

// DeleteFailuresOf deletes the count of a message and its provisional letters with any payload, and reports whether there were any.
func DeleteFailuresOf(ctx context.Context, tx driver.Tx, m deadletter.Message) (found bool, err error) {
	return deleteFailures(ctx, tx, []deadletter.Message{m}, func(h deadletter.Head) bool { return h.Message() == m })
}

func deleteFailures(ctx context.Context, tx driver.Tx, messages []deadletter.Message, isWanted func(deadletter.Head) bool) (found bool, err error) {
	known := table.Find(lockFailure)
	for _, m := range messages {
		known.Add(deadletter.Failure{Message: m})
	}
	if err := tx.Read(ctx, &known.Read); err != nil {
		return false, err
	}
	provisional, err := deleteProvisionalOf(ctx, tx, messages, isWanted)
	if err != nil {
		return false, err
	}
	return known.Found.Len()+provisional > 0, tx.Write(ctx, table.Delete(schema.FailureTable, known.Rows()...).Write)
}

// ListFailures implements [deadletter.Store].
func (l letters) ListFailures(ctx context.Context, p deadletter.Page) ([]deadletter.Failure, string, error) {
	rows, next, err := readFailures(ctx, l.db, p)
	if err != nil {
		return nil, "", err
	}
	failing, _, err := splitFailures(ctx, l.db, rows, time.Time{})
	return failing, next, err
}

// FindFailures implements [deadletter.Store].
func (l letters) FindFailures(ctx context.Context, m deadletter.Match) ([]deadletter.Failure, error) {
	query := failuresOfMessage
	if m.IsPrefix {
		query = failuresFrom
	}
	found := table.Find(query, deadletter.Failure{Message: deadletter.Message{ID: m.ID}})
	found.Limit = m.Limit
	if err := l.db.Read(ctx, &found.Read); err != nil {
		return nil, err
	}
	rows := slices.DeleteFunc(found.Rows(), func(f deadletter.Failure) bool { return !strings.HasPrefix(f.ID, m.ID) })
	failing, _, err := splitFailures(ctx, l.db, rows, time.Time{})
	return failing, err
}

// SweepFailures implements [deadletter.Store].
func (l letters) SweepFailures(ctx context.Context, p deadletter.Page) (left int, next string, err error) {
	return l.sweep(ctx, p, time.Time{})
}

// PruneFailures looks at a page of counts after a cursor. It deletes the obsolete ones, and those whose latest attempt is not after
// cut. next is empty after the last page.
func PruneFailures(ctx context.Context, l *Ledger, after string, cut time.Time, limit int) (next string, err error) {
	_, next, err = letters{l}.sweep(ctx, deadletter.Page{After: after, Limit: limit}, cut)
	return next, err
}

func (l letters) sweep(ctx context.Context, p deadletter.Page, cut time.Time) (left int, next string, err error) {
	rows, next, err := readFailures(ctx, l.db, p)
	if err != nil {
		return 0, "", err
	}
	failing, obsolete, err := splitFailures(ctx, l.db, rows, cut)
	if err != nil || len(obsolete) == 0 {
		return len(failing), next, err
	}
	return len(failing), next, l.change(ctx, "pruning", func(ctx context.Context, tx driver.Tx) error {
		held := table.Find(lockFailure, obsolete...)
		if err := tx.Read(ctx, &held.Read); err != nil {
			return err
		}
		_, gone, err := splitFailures(ctx, tx, held.Rows(), cut) // one can have failed again since
		if err != nil {
			return err
		}
		return tx.Write(ctx, table.Delete(schema.FailureTable, gone...).Write)
	})
}

func readFailures(ctx context.Context, db driver.Reader, p deadletter.Page) (rows []deadletter.Failure, next string, err error) {
	var after deadletter.Failure
	after.Handler, after.ID, err = splitCursor(p.After)
	if err != nil {
		return nil, "", err
	}
	query := failuresAfter
	if p.Name != "" {
		after.Handler = p.Name
		query = failuresOfHandler
	}
	found := table.Find(query, after)
	found.Limit = p.Limit
	if err := db.Read(ctx, &found.Read); err != nil {
		return nil, "", err
	}
	rows = found.Rows()
	if len(rows) == p.Limit {
		last := rows[len(rows)-1]
		next = joinCursor(last.Handler, last.ID)
	}
	return rows, next, nil
}

// splitFailures tells the counts of failing messages from the obsolete ones. Those whose latest attempt is not after cut are obsolete, too.
func splitFailures(ctx context.Context, db driver.Reader, rows []deadletter.Failure, cut time.Time) (failing, obsolete []deadletter.Failure, err error) {
	if len(rows) == 0 {
		return nil, nil, nil
	}
	answers := schema.FindAnswers(answerHeads)
	prunedThrough := map[string]time.Time{}
	for _, f := range rows {
		answers.Add(f.Handler, f.ID)
		if _, isAsked := prunedThrough[f.Handler]; !isAsked {
			prunedThrough[f.Handler] = time.Time{}
			answers.Add(f.Handler, "") // see schema.PrunedRow
		}
	}
	if err := db.Read(ctx, &answers.Answers.Read, &answers.IDs.Read); err != nil {
		return nil, nil, err
	}
	isAnswered := map[deadletter.Message]bool{}
	for _, a := range answers.Rows() {
		isAnswered[deadletter.Message{Handler: a.Handler, ID: a.ID}] = true
		if a.ID == "" {
			prunedThrough[a.Handler] = a.PublishedAt
		}
	}
	isOld := func(f deadletter.Failure) bool {
		return !isAnswered[f.Message] && (!f.LastAt.After(prunedThrough[f.Handler]) || !f.LastAt.After(cut))
	}
	old := slices.DeleteFunc(slices.Clone(rows), func(f deadletter.Failure) bool { return !isOld(f) })
	hasLetter, err := findSparedProvisional(ctx, db, old)
	if err != nil {
		return nil, nil, err
	}
	for _, f := range rows {
		if isAnswered[f.Message] || isOld(f) && !hasLetter[f.Message] {
			obsolete = append(obsolete, f)
		} else {
			failing = append(failing, f)
		}
	}
	return failing, obsolete, nil
}
