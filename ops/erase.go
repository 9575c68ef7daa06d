package ops

import (
	"context"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
)

// stateErased is the state of a record after [Erase].
const stateErased = "erased"

// eraseJob erases a job, and the answers that its handlers have stored with once.Do.
func eraseJob(ctx context.Context, l *look, d Decision, names []string) error {
	eraser, ok := l.db.(occurrence.Eraser)
	if !ok {
		return &store.UnsupportedError{Capability: "EraseOccurrence"}
	}
	job, err := l.requireJob(ctx, names[0])
	if err != nil {
		return err
	}
	_, err = eraser.EraseOccurrence(ctx, occurrence.EraseOccurrence{Scope: job.Scope, ID: names[0], Operator: d.Operator, Reason: d.Reason})
	if err != nil {
		return err
	}
	answers, err := l.db.FindAnswers(ctx, names)
	if err != nil {
		return err
	}
	for _, a := range answers {
		if _, err := eraseAnswer(ctx, l.db, d, a.Handler, a.ID); err != nil {
			return err
		}
	}
	return nil
}

func eraseMessage(ctx context.Context, l *look, d Decision, names []string) error {
	found, err := eraseAnswer(ctx, l.db, d, names[0], names[1])
	if err != nil || found {
		return err
	}
	letters, err := l.letters(ctx)
	if letters != nil {
		found, err = letters.DeleteFailure(ctx, deadletter.Message{Handler: names[0], ID: names[1]}, d.operator())
	}
	return d.requireFound(found, err)
}

// eraseDelivery erases the dead letters of a delivery, its refusals, and the reason in its evidence.
func eraseDelivery(ctx context.Context, l *look, d Decision, names []string) error {
	letters, err := l.requireLetters(ctx)
	if err != nil {
		return err
	}
	return d.requireFound(letters.EraseDelivery(ctx, names[0], d.operator()))
}

func (d Decision) operator() deadletter.Operator {
	return deadletter.Operator{Name: d.Operator, Reason: d.Reason}
}

// requireFound returns the error of an erasure that has failed, or has found no record.
func (d Decision) requireFound(found bool, err error) error {
	if err == nil && !found {
		return &UnknownSubjectError{Subject: d.Subject}
	}
	return err
}

func eraseAnswer(ctx context.Context, db store.Backend, d Decision, handler, id string) (found bool, err error) {
	req := once.EraseAnswer{Handler: handler, ID: id, Operator: d.Operator, Reason: d.Reason}
	if err := req.Check(); err != nil {
		return false, err
	}
	if d.DryRun { // db is a transaction, which can't erase answers
		answer, err := db.ReadAnswer(ctx, handler, id)
		return answer != nil, err
	}
	eraser, ok := db.(once.Eraser)
	if !ok {
		return false, &store.UnsupportedError{Capability: "EraseAnswer"}
	}
	return eraser.EraseAnswer(ctx, req)
}
