package answers

import (
	"context"
	"time"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	handlersAfter      = table.NewQuery(schema.AnswerTable, "", "handler", table.Show("handler"))
	handlersOfIDsAfter = table.NewQuery(schema.MessageIDTable, "", "handler", table.Show("handler"))
)

const maxHandlers = 1_000 // that FindAnswers looks at

// FindAnswers implements [once.Answers]. It goes from one handler to the next along the primary key.
func (a *AnswerReader) FindAnswers(ctx context.Context, ids []string) ([]once.Answered, error) {
	if err := txn.CheckCall(ctx, a == nil, txn.CheckIDs(ids)); err != nil {
		return nil, err
	}
	found := []once.Answered{}
	handler := ""
	for range maxHandlers {
		var err error
		if handler, err = nextHandler(ctx, a.db, handler); err != nil || handler == "" {
			return found, err
		}
		known := schema.FindAnswers(schema.AnswerByID)
		for _, id := range ids {
			known.Add(handler, id)
		}
		if err := a.db.Read(ctx, &known.Answers.Read, &known.IDs.Read); err != nil {
			return found, err
		}
		for _, row := range known.Rows() {
			found = append(found, once.Answered{Record: row.Record, At: row.AnsweredAt})
		}
	}
	return found, nil
}

// nextHandler returns the first handler after a name, or "". All answers of a handler can be pruned, and its ids left.
func nextHandler(ctx context.Context, db driver.Reader, after string) (string, error) {
	answers := table.Find(handlersAfter, schema.PrunedRow(after, time.Time{}))
	ids := table.Find(handlersOfIDsAfter, schema.MessageIDRow{Handler: after})
	answers.Limit, ids.Limit = 1, 1
	if err := db.Read(ctx, &answers.Read, &ids.Read); err != nil {
		return "", err
	}
	next := ""
	for row := range answers.Each {
		next = row.Handler
	}
	for row := range ids.Each {
		if next == "" || row.Handler < next {
			next = row.Handler
		}
	}
	return next, nil
}

// AnswerReader implements [once.Answers]. A nil *AnswerReader behaves like a closed store.
type AnswerReader struct{ db driver.Driver }

// NewReader returns the reader of the answers of a handle.
func NewReader(h *txn.Handle) *AnswerReader {
	return &AnswerReader{db: h.DB}
}

// ReadAnswer implements [once.Answers].
func (a *AnswerReader) ReadAnswer(ctx context.Context, handler, id string) (*once.Answered, error) {
	key := once.Key{Handler: handler, ID: id}
	if err := txn.CheckCall(ctx, a == nil, key.Check()); err != nil {
		return nil, err
	}
	row, err := readAnswer(ctx, a.db, schema.AnswerByID, key)
	if row == nil {
		return nil, err
	}
	return &once.Answered{Record: row.Record, At: row.AnsweredAt}, nil
}

// readAnswer returns the answer to a message, or its id if pruning has left that, or nil.
func readAnswer(
	ctx context.Context, db driver.Reader, q *table.Query[schema.AnswerRow], key once.Key,
) (*schema.AnswerRow, error) {
	read := schema.FindAnswers(q)
	read.Add(key.Handler, key.ID)
	if err := db.Read(ctx, &read.Answers.Read, &read.IDs.Read); err != nil {
		return nil, err
	}
	if rows := read.Rows(); len(rows) > 0 {
		return &rows[0], nil
	}
	return nil, nil
}
