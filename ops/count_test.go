package ops_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newBusyStore has jobs and outbox messages in many states.
func newBusyStore(t *testing.T) *memory.Store {
	t.Helper()
	db := memory.New()
	ctx := t.Context()
	breakJobs(t, db, "no", "1")
	runJobsWith(t, db, "mail", numberedIDs("", 2), func(context.Context, occurrence.Claimed) error { return errors.New("down") })
	trial := flow.Define[int, int]("trial", flow.Options{})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	trial.Handle(worker, func(f *flow.Run, _ int) (int, error) { return 0, flow.Sleep(f, "free", 24*time.Hour) })
	for range 3 {
		_, err := trial.Start(ctx, db, 1, nil)
		require.NoError(t, err)
	}
	countersigntest.Work(t, worker)
	remind := occurrence.Define[int]("remind", occurrence.JobOptions{})
	for _, delay := range []time.Duration{0, time.Minute} {
		_, err := remind.Record(ctx, db, 1, &occurrence.RecordOptions{Delay: delay})
		require.NoError(t, err)
	}
	_, err := db.CommitOwner(ctx, durable.Commit{
		Owner: "o", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
		Effects: []durable.Intent{{ID: "a", Kind: "k", Payload: payload}, {ID: "b", Kind: "k", Payload: payload}, {ID: "c", Kind: "timer", Payload: payload, NotBefore: time.Now().Add(time.Hour)}},
	})
	require.NoError(t, err)
	claimed, err := db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	_, err = db.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Failed: "a", Error: "refused"})
	require.NoError(t, err)
	return db
}

func TestCountsAgreeWithTheirLists(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newBusyStore(t)
		type counts = map[string]int
		for f, want := range map[ops.Filter]counts{
			{}:                           {"": 1},
			{Kind: "job"}:                {"": 1, "quarantined": 1, "waiting": 7, "due": 1, "scheduled": 1, "retrying": 2, "sleeping": 3},
			{Kind: "job", Name: "mail"}:  {"waiting": 2, "retrying": 2},
			{Kind: "job", Error: "DOWN"}: {"waiting": 2, "retrying": 2},
			{Kind: "job", Error: "«no *»", Until: time.Now().Add(time.Hour)}: {"": 1, "quarantined": 1},
			{Kind: "job", Since: time.Now().Add(time.Hour)}:                  {},
			{Kind: "effect", Error: "refused"}:                               {"pending": 1, "retrying": 1},
			{Error: "down"}:                                                  {},
			{Kind: "job", Tenant: "other"}:                                   {},
			{Kind: "effect"}:                                                 {"pending": 3, "retrying": 1},
			{Kind: "effect", Name: "timer"}:                                  {"pending": 1},
			{Kind: "effect", Tenant: "other"}:                                {},
			{Kind: "partition"}:                                              {},
			{Kind: "delivery"}:                                               {},
			{Kind: "schedule"}:                                               {},
			{Kind: "trigger"}:                                                {"": 4, "active": 4},
			{Trigger: "trigger/default/default/countersign.flow:trial"}:      {"waiting": 3, "sleeping": 3},
		} {
			all, err := ops.Count(t.Context(), db, f)
			require.NoError(t, err)
			got := counts{}
			for _, n := range all {
				ofState := f
				ofState.State = occurrence.State(n.State)
				assert.Len(t, listAll(t, db, ofState), n.Count, "%+v", ofState)
				assert.False(t, n.AtLeast)
				if n.Count > 0 {
					got[n.State] = n.Count
				}
			}
			assert.Equal(t, want, got, "%+v", f)
		}
	})
}

func TestReasonOfAWaitHasNoNewestJobs(t *testing.T) {
	_, err := ops.List(t.Context(), memory.New(), ops.Filter{State: "sleeping", Newest: true})
	assert.ErrorIs(t, err, countersign.ErrMalformed)
}

func TestBulkLeavesAloneAJobThatWaitsForAnotherReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newBusyStore(t)
		preview := listAll(t, db, ops.Filter{State: "scheduled"})
		require.Len(t, preview, 1)
		time.Sleep(2 * time.Minute)

		outcome, err := ops.DoAll(t.Context(), db, decide(ops.Cancel), preview, nil)
		require.NoError(t, err)
		assert.Equal(t, ops.Outcome{Total: 1, Changed: []countersign.Subject{preview[0].Subject}}, outcome)
	})
}

func TestBulkCancelsAllJobsOfAnOrderKeyAlthoughTheyMoveUp(t *testing.T) {
	db := memory.New()
	job := occurrence.Define[int]("sync", occurrence.JobOptions{})
	for range 3 {
		_, err := job.Record(t.Context(), db, 1, &occurrence.RecordOptions{OrderKey: "customer-7"})
		require.NoError(t, err)
	}
	require.Len(t, listAll(t, db, ops.Filter{State: "behind_order_key"}), 2)

	outcome, err := ops.DoAll(t.Context(), db, decide(ops.Cancel), listAll(t, db, ops.Filter{State: occurrence.Waiting}), nil)
	require.NoError(t, err)
	assert.Equal(t, ops.Outcome{Total: 3, Done: 3}, outcome)
}
