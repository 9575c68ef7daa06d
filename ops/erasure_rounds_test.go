package ops_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type erasedRound struct {
	Number int
	Data   string
}

var (
	roundsFlow   = flow.Define[erasedRound, string]("rounds", flow.Options{})
	roundsChild  = flow.Define[string, string]("child of a round", flow.Options{})
	roundsSignal = flow.NewSignal[string]("next")
	roundsStatus = flow.NewStatus[string]()
)

// startRounds starts a flow that calls body in each round, and returns a function that ends some rounds. "end" as data ends the flow.
func (d *privacyDesk) startRounds(o occurrence.RecordOptions, data string, body func(*flow.Run, erasedRound)) (next func(rounds int, data string)) {
	roundsFlow.Handle(d.worker, func(f *flow.Run, in erasedRound) (string, error) {
		roundsStatus.Set(f, in.Data)
		body(f, in)
		data, err := roundsSignal.Await(f, "next", 0)
		if err != nil || data == "end" {
			return "", err
		}
		return roundsFlow.Continue(f, erasedRound{in.Number + 1, data})
	})
	ref, err := roundsFlow.Start(d.Context(), d.db, erasedRound{1, data}, &o)
	require.NoError(d, err)
	d.work()
	return func(rounds int, data string) {
		for range rounds {
			require.NoError(d, roundsSignal.Send(d.Context(), d.db, ref, data))
			d.work()
		}
	}
}

func (d *privacyDesk) leaveJob(f *flow.Run, data string) (string, error) {
	return flow.Step(f, "leave", func(ctx context.Context, _ string) (string, error) { return data, d.recordForLater(ctx, data) })
}

func TestErasureTakesWhatAllRoundsHaveCaused(t *testing.T) {
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		roundsChild.Handle(d.worker, d.leaveJob)
		next := d.startRounds(occurrence.RecordOptions{ID: person}, personalData, func(f *flow.Run, in erasedRound) {
			_, _ = d.leaveJob(f, in.Data)
			_, _ = roundsChild.StartChild(f, "child", in.Data)
		})
		next(4, personalData)
		assert.Len(d, d.plan(q).Records, 1+3*5)
		d.requireErased(q)
	})
}

func TestErasureOfAChildWaitsForTheCopyInItsEndedRound(t *testing.T) {
	for name, delay := range map[string]time.Duration{"it ends in its round": 0, "it ends after its round was deleted": time.Hour} {
		t.Run(name, func(t *testing.T) {
			d := newPrivacyDesk(t)
			roundsChild.Handle(d.worker, func(f *flow.Run, data string) (string, error) { return data, flow.Sleep(f, "work", delay) })
			next := d.startRounds(occurrence.RecordOptions{ID: "batch"}, "", func(f *flow.Run, in erasedRound) {
				if in.Number == 2 {
					_, _ = roundsChild.StartChild(f, person, personalData)
				}
			})
			next(2, "")
			if delay > 0 {
				next(1, "")
				d.advance(delay)
				d.work()
			}
			outcome := d.erase(d.plan(fullScan))
			require.False(t, outcome.IsComplete)
			require.Len(t, outcome.Remains.Records, 1)
			assert.Contains(t, outcome.Remains.Records[0].Obstacle, "Wait until the round after")

			next(1, "")
			d.pruneJobsAfter(0)
			d.requireErased(fullScan)
		})
	}
}

func TestUnfinishedChildOfAnEndedRoundIsErasedWithoutItsParent(t *testing.T) {
	d := newPrivacyDesk(t)
	roundsChild.Handle(d.worker, func(f *flow.Run, data string) (string, error) { return data, flow.Sleep(f, "work", muchLater) })
	next := d.startRounds(occurrence.RecordOptions{ID: "batch"}, strangersData, func(f *flow.Run, in erasedRound) {
		if in.Number == 2 {
			_, _ = roundsChild.StartChild(f, person, personalData)
		}
	})
	next(1, strangersData)
	require.False(t, d.erase(d.plan(fullScan)).IsComplete, "its parent could still wait for it")
	next(1, strangersData)
	d.requireErased(ops.ErasureQuery{ID: person, Scan: true, WholeID: true})
	next(2, "later")
	status, err := roundsStatus.Read(t.Context(), d.db, roundsFlow.Ref("batch"))
	require.NoError(t, err)
	assert.Equal(t, "later", status)
}

func TestErasureFindsAStepOfALaterRoundByItsName(t *testing.T) {
	d := newPrivacyDesk(t)
	next := d.startRounds(occurrence.RecordOptions{ID: "batch"}, "", func(f *flow.Run, in erasedRound) {
		if in.Number == 2 {
			_, _ = flow.Step(f, person, func(context.Context, string) (string, error) { return personalData, nil })
		}
	})
	whole := ops.ErasureQuery{ID: person, Scan: true, WholeID: true}
	for range 2 {
		next(1, "")
		require.False(t, d.erase(d.plan(whole)).IsComplete)
	}
	assert.Empty(t, d.plan(ops.ErasureQuery{ID: "round", Scan: true}).Records, "that is only in the key of the step")
	next(1, "")
	d.requireErased(whole)
}

func TestErasureOfATenantTakesALongFlowThatItHasCaused(t *testing.T) {
	d := newPrivacyDesk(t)
	tenant := countersign.Namespace{EventStore: countersign.DefaultScope().EventStore, Name: "acme"}
	ofTenant := occurrence.NewWorker(d.db, tenant.Scope(), occurrence.WorkerOptions{})
	roundsChild.Handle(d.worker, d.leaveJob)
	roundsFlow.Handle(d.worker, func(f *flow.Run, in erasedRound) (string, error) {
		roundsStatus.Set(f, in.Data)
		_, _ = roundsChild.StartChild(f, "child", in.Data)
		return roundsFlow.Continue(f, in)
	})
	plainJob.Handle(ofTenant, func(ctx context.Context, data string, _ occurrence.Claimed) error {
		_, err := roundsFlow.Start(ctx, d.db, erasedRound{Data: data}, &occurrence.RecordOptions{Scope: countersign.DefaultScope()})
		return err
	})
	d.record(plainJob, personalData, occurrence.RecordOptions{Scope: tenant.Scope()})
	_, err := ofTenant.RunDue(t.Context())
	require.NoError(t, err)
	for range 22 {
		d.advance(time.Second)
		d.work()
	}
	require.Equal(t, 1, d.copiesOf("countersign.warning:"), "it is idle")

	outcome, err := ops.EraseTenant(t.Context(), d.db, byAnn, tenant, nil)
	require.NoError(t, err)
	assert.True(t, outcome.IsComplete)
	assert.Zero(t, d.copiesOf(personalData))
	assert.Zero(t, d.copiesOf("countersign.warning:"))
}
