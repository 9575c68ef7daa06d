package ops

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/port/deadletter"
)

// failureItem returns a message of ack.Once whose handler has failed, and that has no answer.
func (l *look) failureItem(f deadletter.Failure) Item {
	i := Item{
		Subject: countersign.NewSubject(countersign.MessageSubject, f.Handler, f.ID), State: stateFailing, Since: f.FirstAt, Error: f.Reason,
		Name: f.Handler, Attempts: f.Attempts, Note: "Its handler has failed. It is tried again when the message comes again.",
	}
	if l.now.Sub(f.LastAt) > backlog.LongestSilence {
		i.addNote(silentNote)
		i.Actions = []Action{Erase}
	}
	i.explainTypeName()
	return i
}

func (l *look) findFailures(ctx context.Context, m deadletter.Match) (failures []deadletter.Failure, err error) {
	letters, err := l.letters(ctx)
	if err != nil || letters == nil {
		return nil, err
	}
	return letters.FindFailures(ctx, m)
}

func (l *look) findFailing(ctx context.Context, m deadletter.Match) (items []Item, err error) {
	failures, err := l.findFailures(ctx, m)
	for _, f := range failures {
		items = append(items, l.failureItem(f))
	}
	return items, err
}

// readUnanswered returns a message that has no answer. Its failure has no Attempts if none was counted.
func (l *look) readUnanswered(ctx context.Context, handler, id string) (Item, deadletter.Failure, error) {
	failures, err := l.findFailures(ctx, deadletter.Match{ID: id, Limit: mostOfOneRead})
	at := slices.IndexFunc(failures, func(f deadletter.Failure) bool { return f.Handler == handler })
	if at < 0 {
		return Item{Subject: countersign.NewSubject(countersign.MessageSubject, handler, id), State: stateNotAnswered, Name: handler}, deadletter.Failure{}, err
	}
	return l.failureItem(failures[at]), failures[at], nil
}
