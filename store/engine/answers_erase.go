package engine

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
)

var lockWholeAnswer = answerByID.locked()

var _ once.Eraser = (*Retention)(nil)

// EraseAnswer implements [once.Eraser]. An erased answer is empty, which no JSON is. So older
// releases report it as unreadable, too, and don't run the handler either.
func (r *Retention) EraseAnswer(ctx context.Context, req once.EraseAnswer) (found bool, err error) {
	if err := checkCall(ctx, r == nil, req.Check()); err != nil {
		return false, err
	}
	key := once.Key{Handler: req.Handler, ID: req.ID}
	err = r.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		// A delivery that has read the answer could otherwise write it back: see notePublication.
		if err := reserveMessage(ctx, tx, key); err != nil {
			return err
		}
		read := lockWholeAnswer.find(answerRow{Record: once.Record{Key: key}})
		if err := tx.Read(ctx, &read.Read); err != nil {
			return err
		}
		found = read.Found.Len() > 0
		if !found {
			return nil
		}
		row := read.row(0)
		if len(row.Answer) == 0 {
			return nil
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		row.Answer = nil
		subject := countersign.NewSubject(countersign.MessageSubject, req.Handler, req.ID)
		return tx.Write(ctx, answerTable.put(row).Write, recordAct(now, req.Operator, req.Reason, "erase", subject))
	})
	return found && err == nil, err
}
