package answers

import (
	"context"

	"github.com/countersign/countersign/internal/messagelock"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// LockMessages implements [messagelock.Port].
func LockMessages(ctx context.Context, db driver.Driver, req messagelock.Request) (found []once.Record, err error) {
	for _, key := range req.Keys {
		if err := key.Check(); err != nil {
			return nil, err
		}
	}
	if err := db.Writable(ctx); err != nil {
		return nil, err
	}
	err = db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		found = nil
		answers := table.Find(schema.AnswerByID)
		for _, key := range req.Keys {
			if err := ReserveMessage(ctx, tx, key); err != nil {
				return err
			}
			answers.Add(schema.AnswerRow{Record: once.Record{Key: key}})
		}
		if err := tx.Read(ctx, &answers.Read); err != nil && !canAnswerUnlocked(ctx, tx, answers.Rows(), req.Own) {
			return err
		}
		for row := range answers.Each {
			found = append(found, row.Record)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return found, nil
}
