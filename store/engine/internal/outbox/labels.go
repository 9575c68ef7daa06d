package outbox

import (
	"context"

	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/internal/contended"
)

// effectLabels are those of the effects that a claim has read.
type effectLabels map[inspect.LabelledKey]datasubject.Label

// readWithLabels reads effects, and then their labels. A server that answers several reads in one round trip is also asked whether any
// effect has a label, which saves the second one.
func readWithLabels(
	ctx context.Context, tx driver.Tx, queued *table.Read[schema.EffectRow], owners []schema.OwnerRow, others ...*driver.Read,
) ([]schema.EffectRow, effectLabels, error) {
	anyLabel := table.Find(schema.LabelsOfKind)
	anyLabel.Limit = 1
	_, skipsLocks := tx.(contended.Tx)
	_, isOptimist := tx.(contended.Optimist)
	asksFirst := skipsLocks || isOptimist
	if asksFirst {
		anyLabel.Add(schema.LabelRow{LabelledKey: inspect.LabelledKey{Kind: inspect.LabelledMessage}})
	}
	if err := tx.Read(ctx, append([]*driver.Read{&queued.Read, &anyLabel.Read}, others...)...); err != nil {
		return nil, nil, err
	}
	rows := queued.Rows()
	if len(rows) == 0 || asksFirst && anyLabel.Found.Len() == 0 {
		return rows, nil, nil
	}
	labels := table.Find(schema.LabelByKey)
	for _, row := range rows {
		for owners[0].Key != row.Owner { // both are in the order of the look-ups
			owners = owners[1:]
		}
		labels.Add(schema.LabelRow{LabelledKey: schema.MessageLabelKey(owners[0].ID, row)})
	}
	err := tx.Read(ctx, &labels.Read)
	return rows, schema.LabelsByKey(labels), err
}

// toPassOn returns the text of the label that the publisher of an effect gets.
func (l effectLabels) toPassOn(owner string, e schema.EffectRow) string {
	return datasubject.LabelToPassOn(l[schema.MessageLabelKey(owner, e)].Text(), "", e.Origin.Tenant).Text()
}
