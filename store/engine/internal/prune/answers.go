package prune

import (
	"context"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// There is no index by age, because it would make every commit slower. Instead, a pass looks at all records in the order of their
// keys, without their payloads.
var (
	answersAfter = schema.AnswerTable.Query("", "handler message_id").Show("handler message_id published_at answered_at")
	lockAnswer   = schema.AnswerByID.Locked().Show("handler message_id published_at answered_at")
)

func (p *pruning) answers(ctx context.Context) (end bool, err error) {
	if p.policy.Answers == 0 {
		return true, nil
	}
	cut := p.cut(p.policy.Answers)
	isOld := func(r schema.AnswerRow) bool { return r.ID != "" && isExpired(r.PublishedAt, r.AnsweredAt, cut) }
	after := schema.AnswerRow{}
	after.Handler, after.ID = p.next.Name, p.next.Second
	old, last, end, err := findOld(ctx, p.db, answersAfter, after, isOld)
	if p.next.Name, p.next.Second = last.Handler, last.ID; err != nil || len(old) == 0 {
		return end, err
	}
	return end, p.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		found := lockAnswer.Find(old...)
		if err := tx.Read(ctx, &found.Read); err != nil {
			return err
		}
		gone, through, known := schema.AnswerTable.Delete(), map[string]schema.AnswerRow{}, lockAnswer.Find()
		for row := range found.Each {
			if !isOld(row) { // it was deleted, and another message has its id
				continue
			}
			gone.Add(row)
			if _, asked := through[row.Handler]; !asked {
				through[row.Handler] = schema.PrunedRow(row.Handler, cut)
				known.Add(through[row.Handler])
			}
		}
		if err := tx.Read(ctx, &known.Read); err != nil {
			return err
		}
		created, moved := schema.AnswerTable.Insert(), schema.AnswerTable.Put()
		for row := range known.Each {
			if row.PublishedAt.Before(cut) {
				moved.Add(through[row.Handler])
			}
			delete(through, row.Handler)
		}
		for _, row := range through { // if another process has created one meanwhile, the transaction is repeated
			created.Add(row)
		}
		p.pruned.Answers = gone.Len()
		return tx.Write(ctx, gone.Write, moved.Write, created.Write)
	})
}
