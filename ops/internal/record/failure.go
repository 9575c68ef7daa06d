package record

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/ops/model"
)

// FailureItem returns a message of ack.Once whose handler has failed, and that has no answer.
func (v *View) FailureItem(f deadletter.Failure) model.Item {
	i := model.Item{
		Subject: countersign.NewSubject(countersign.MessageSubject, f.Handler, f.ID), State: StateFailing, Since: f.FirstAt, Error: f.Reason,
		Name: f.Handler, Attempts: f.Attempts, Note: "Its handler has failed. It is tried again when the message comes again.",
	}
	if v.Now.Sub(f.LastAt) > backlog.LongestSilence {
		i.HasStoppedComing = true
		AddNote(&i, silentNote)
		i.Actions = []model.Action{model.Erase}
	}
	explainTypeName(&i)
	return i
}

func (v *View) findFailures(ctx context.Context, m deadletter.Match) (failures []deadletter.Failure, err error) {
	letters := v.Letters()
	if letters == nil {
		return nil, nil
	}
	return letters.FindFailures(ctx, m)
}

// FindFailing returns the messages of ack.Once whose handler has failed, and that have no answer.
func (v *View) FindFailing(ctx context.Context, m deadletter.Match) (items []model.Item, err error) {
	failures, err := v.findFailures(ctx, m)
	for _, f := range failures {
		items = append(items, v.FailureItem(f))
	}
	return items, err
}

// ReadUnanswered returns a message that has no answer. Its failure has no Attempts if none was counted.
func (v *View) ReadUnanswered(ctx context.Context, handler, id string) (model.Item, deadletter.Failure, error) {
	failures, err := v.findFailures(ctx, deadletter.Match{ID: id, Limit: MostOfOneRead})
	at := slices.IndexFunc(failures, func(f deadletter.Failure) bool { return f.Handler == handler })
	if at < 0 {
		return model.Item{Subject: countersign.NewSubject(countersign.MessageSubject, handler, id), State: StateNotAnswered, Name: handler}, deadletter.Failure{}, err
	}
	return v.FailureItem(failures[at]), failures[at], nil
}
