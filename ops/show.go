package ops

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/story"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/store"
)

// ShowOptions are options of [Show]. See [model.ShowOptions] for the fields.
type ShowOptions = model.ShowOptions

// A Story is what the store knows about a record, and about what belongs to it. See [model.Story] for the fields.
type Story = model.Story

// An Entry is something that has happened, or that is due. See [model.Entry] for the fields.
type Entry = model.Entry

// Show tells the story of a record: of a message of once.Do its answer, its outbox messages and its jobs, with their steps, errors,
// receipts and the acts of operators; of a job or an effect also what has caused it; of a flow its steps, signals, undos, children and
// end; of an owner its messages and effects. It only reads, and says in Unknown where it has stopped looking.
// If there is no such record, the error is an [*UnknownSubjectError].
func Show(ctx context.Context, db store.Backend, subject countersign.Subject, o ShowOptions) (Story, error) {
	if err := check(ctx, db); err != nil {
		return Story{}, err
	}
	s := storeOf(db)
	told, err := story.Read(ctx, s, subject, o)
	return told, s.AsUnknown(subject, err)
}

// A Verdict says in a sentence how the records of a story are. See [model.Verdict] for the fields.
type Verdict = model.Verdict

// A FlowProgress says how far a flow has come in its current round. See [model.FlowProgress] for the fields.
type FlowProgress = model.FlowProgress

// A FlowStep is a step, a child or an undo of a flow. See [model.FlowStep] for the fields.
type FlowStep = model.FlowStep

// A FlowSignal is a signal that was sent to a flow. See [model.FlowSignal] for the fields.
type FlowSignal = model.FlowSignal

// An OpenStep is a step of a flow that can get its outcome from [GiveOutcome]. See [model.OpenStep] for the fields.
type OpenStep = model.OpenStep

// An OldDescendant is a held flow with an old step, for which another flow waits. See [model.OldDescendant] for the
// fields.
type OldDescendant = model.OldDescendant
