package ops_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// eraseUnattended erases as a job does, which has nobody to confirm the plan.
func (d *privacyDesk) eraseUnattended(ctx context.Context, q ops.ErasureQuery) (ops.ErasureOutcome, error) {
	plan, err := ops.PlanErasure(ctx, d.db, q)
	if err != nil {
		return ops.ErasureOutcome{}, err
	}
	return ops.EraseAll(ctx, d.db, byAnn, plan, nil)
}

func TestJobIsNoObstacleToItsOwnErasure(t *testing.T) {
	deletion := occurrence.Define[string]("delete", occurrence.JobOptions{})
	for name, o := range map[string]occurrence.RecordOptions{"by its id": {ID: person}, "by its key": {OrderKey: person}, "by its cause": {}} {
		t.Run(name, func(t *testing.T) {
			withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
				require.NoError(d, d.handle(d.Context(), "sign-up", person, personalData, relayJob, nil))
				d.work()
				var outcome ops.ErasureOutcome
				var id string
				deletion.Handle(d.worker, func(ctx context.Context, _ string, job occurrence.Claimed) (err error) {
					id = job.ID
					outcome, err = d.eraseUnattended(countersign.WithCause(ctx, "a cause of the user's"), q)
					return err
				})
				require.NoError(d, d.handle(d.Context(), "close-account", person, "", deletion, &o))
				d.work()

				own := countersign.NewSubject(countersign.JobSubject, id)
				assert.True(d, outcome.IsComplete, "%+v", outcome.Remains.Records)
				assert.Equal(d, own, outcome.Caller)
				assert.Equal(d, []countersign.Subject{own}, subjectsOfErasure(outcome.Remains.LeftAlone))
				assert.Zero(d, d.copiesOf(personalData))
				job, err := d.db.ReadOccurrence(d.Context(), occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: id})
				require.NoError(d, err)
				assert.Equal(d, occurrence.Completed, job.State)
			})
		})
	}
}

func TestFlowThatErasesKeepsItsParentItsSiblingsAndItsCall(t *testing.T) {
	d := newPrivacyDesk(t)
	d.record(plainJob, personalData, occurrence.RecordOptions{ID: person})
	closing := flow.Define[string, bool]("close", flow.Options{})
	part := flow.Define[bool, bool]("part", flow.Options{})
	closing.Handle(d.worker, func(f *flow.Run, _ string) (bool, error) {
		if _, err := part.StartChild(f, "notify", false); err != nil {
			return false, err
		}
		child, err := part.StartChild(f, "erase", true)
		if err != nil {
			return false, err
		}
		return child.Wait(f, "erased")
	})
	part.Handle(d.worker, func(f *flow.Run, erases bool) (bool, error) {
		if !erases {
			return true, nil
		}
		return flow.Call(f, "erase", func(ctx context.Context, _ string) (bool, error) {
			outcome, err := d.eraseUnattended(ctx, fullScan)
			return outcome.IsComplete && outcome.Caller != "", err
		}, nil)
	})
	_, err := closing.Start(t.Context(), d.db, "", &occurrence.RecordOptions{ID: "close/" + person})
	require.NoError(t, err)
	d.work()

	isComplete, hasEnded, err := closing.Ref("close/"+person).Result(t.Context(), d.db)
	require.NoError(t, err)
	assert.True(t, hasEnded)
	assert.True(t, isComplete)
	assert.Zero(t, d.copiesOf(personalData))
}
