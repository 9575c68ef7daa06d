package engine

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
)

type answerRow struct {
	once.Record
	AnsweredAt time.Time
}

var (
	answerTable = newTable("answers", func(r *answerRow) []tableColumn {
		return []tableColumn{
			keyColumn("handler", &r.Handler),
			keyColumn("message_id", &r.ID),
			requiredColumn("body_sum", &r.BodySum),
			requiredColumn("refused", &r.Refused),
			requiredColumn("answer", &r.Answer),
			requiredColumn("answered_at", &r.AnsweredAt),
			optionalColumn("published_at", &r.PublishedAt),
		}
	})
	answerByID = answerTable.query("handler message_id", "").confirmed()
)

// Answers implements [once.Tx] in a transaction.
type Answers struct{ db driver.Driver }

// newAnswers returns the answers of a joined handle.
func newAnswers(h *handle) *Answers {
	return &Answers{db: h.DB}
}

var _ once.Tx = (*Answers)(nil)

// AnswerReader implements [once.Answers]. A nil *AnswerReader behaves like a closed store.
type AnswerReader struct{ db driver.Driver }

// newAnswerReader returns the reader of the answers of a handle.
func newAnswerReader(h *handle) *AnswerReader {
	return &AnswerReader{db: h.DB}
}

var _ once.Answers = (*AnswerReader)(nil)

// ReadAnswer implements [once.Answers].
func (a *AnswerReader) ReadAnswer(ctx context.Context, handler, id string) (*once.Answered, error) {
	key := once.Key{Handler: handler, ID: id}
	if err := checkCall(ctx, a == nil, key.Check()); err != nil {
		return nil, err
	}
	read := answerByID.find(answerRow{Record: once.Record{Key: key}})
	if err := a.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.each {
		return &once.Answered{Record: row.Record, At: row.AnsweredAt}, nil
	}
	return nil, nil
}

// LockMessage implements [once.Tx].
func (a *Answers) LockMessage(ctx context.Context, key once.Key) (found *once.Record, err error) {
	if err := key.Check(); err != nil {
		return nil, err
	}
	if err := a.db.Writable(ctx); err != nil {
		return nil, err
	}
	err = a.db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		found = nil
		if err := reserveMessage(ctx, tx, key); err != nil {
			return err
		}
		read, pruned := answerByID.find(answerRow{Record: once.Record{Key: key}}, prunedRow(key.Handler, time.Time{})), time.Time{}
		if err := tx.Read(ctx, &read.Read); err != nil {
			return err
		}
		for row := range read.each {
			if row.ID != "" {
				found = &row.Record
				return notePublication(ctx, tx, row, key)
			}
			pruned = row.PublishedAt
		}
		if key.PublishedNow {
			return nil
		}
		return countersign.CheckRetention(key.Handler, key.ID, key.PublishedAt, pruned)
	})
	if err != nil {
		return nil, err
	}
	return found, nil
}

// reserveMessage takes the lock of a message, which need not have a row yet.
func reserveMessage(ctx context.Context, tx driver.Tx, key once.Key) error {
	return tx.Reserve(ctx, "message\x00"+key.Handler+"\x00"+key.ID)
}

// notePublication moves the time of a record to a later publication of its message, so that pruning counts from there.
func notePublication(ctx context.Context, tx driver.Tx, row answerRow, key once.Key) error {
	keptForEver := row.PublishedAt.IsZero()
	isResent := !key.PublishedNow && row.BodySum == key.BodySum && key.PublishedAt.After(row.PublishedAt)
	if keptForEver || !isResent {
		return nil
	}
	row.PublishedAt = key.PublishedAt
	// Pruning doesn't reserve messages. If it has deleted the row since it was read, put brings it back.
	return tx.Write(ctx, answerTable.put(row).Write)
}

// RecordAnswer implements [once.Tx].
func (a *Answers) RecordAnswer(ctx context.Context, r once.Record) error {
	if err := r.Check(); err != nil {
		return err
	}
	if err := a.db.Writable(ctx); err != nil {
		return err
	}
	return a.db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		row := answerRow{r, now}
		if r.PublishedNow {
			row.PublishedAt = now
		}
		return tx.Write(ctx, answerTable.insert(row).Write)
	})
}
