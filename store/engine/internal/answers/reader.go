package answers

import (
	"context"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var handlersAfter = table.NewQuery(schema.AnswerTable, "", "handler", table.Show("handler"))

const maxHandlers = 1_000 // that FindAnswers looks at

// FindAnswers implements [once.Answers]. It goes from one handler to the next along the primary key.
func (a *AnswerReader) FindAnswers(ctx context.Context, ids []string) ([]once.Answered, error) {
	if err := txn.CheckCall(ctx, a == nil, txn.CheckIDs(ids)); err != nil {
		return nil, err
	}
	found, handler := []once.Answered{}, schema.AnswerRow{}
	for range maxHandlers {
		next := table.Find(handlersAfter, handler)
		next.Limit = 1
		if err := a.db.Read(ctx, &next.Read); err != nil || next.Found.Len() == 0 {
			return found, err
		}
		handler = next.Row(0)
		known := table.Find(schema.AnswerByID)
		for _, id := range ids {
			known.Add(schema.AnswerRow{Record: once.Record{Key: once.Key{Handler: handler.Handler, ID: id}}})
		}
		if err := a.db.Read(ctx, &known.Read); err != nil {
			return found, err
		}
		for row := range known.Each {
			found = append(found, once.Answered{Record: row.Record, At: row.AnsweredAt})
		}
	}
	return found, nil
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
	read := table.Find(schema.AnswerByID, schema.AnswerRow{Record: once.Record{Key: key}})
	if err := a.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.Each {
		return &once.Answered{Record: row.Record, At: row.AnsweredAt}, nil
	}
	return nil, nil
}
