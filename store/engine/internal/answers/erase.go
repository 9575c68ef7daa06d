package answers

import (
	"context"

	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var lockAnswer = table.With(schema.AnswerByID, table.Locked)

// LockToErase returns the answer to a message, or nil.
func LockToErase(ctx context.Context, tx driver.Tx, key once.Key) (*schema.AnswerRow, error) {
	// A delivery that has read the answer could otherwise write it back: see extendRetention.
	if err := ReserveMessage(ctx, tx, key); err != nil {
		return nil, err
	}
	return readAnswer(ctx, tx, lockAnswer, key)
}

// Erase empties a locked answer, and reports whether it had content. No JSON is empty, so an empty answer is an erased
// one.
func Erase(ctx context.Context, tx driver.Tx, row schema.AnswerRow) (hadData bool, err error) {
	if len(row.Answer) == 0 {
		return false, nil
	}
	if err := eraseLinked(ctx, tx, row); err != nil {
		return false, err
	}
	row.Answer = nil
	return true, tx.Write(ctx, table.Put(schema.AnswerTable, row).Write)
}

// eraseLinked erases the answer that row leads to, if it is a [handlertx.Link]. An operator who erases a
// request under its URL, or under the first name of its route, means its response.
func eraseLinked(ctx context.Context, tx driver.Tx, row schema.AnswerRow) error {
	var isLink bool
	row.Handler, row.ID, isLink = handlertx.Follow(row.ID, row.Answer)
	isLink = isLink && !row.Refused && row.Key.Check() == nil // a user's answer can look like one, and name anything
	if !isLink {
		return nil
	}
	if err := ReserveMessage(ctx, tx, row.Key); err != nil {
		return err
	}
	linked := table.Find(lockAnswer, row)
	if err := tx.Read(ctx, &linked.Read); err != nil {
		return err
	}
	for target := range linked.Each {
		target.Answer = nil
		return tx.Write(ctx, table.Put(schema.AnswerTable, target).Write)
	}
	return nil
}
