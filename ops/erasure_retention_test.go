package ops_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const muchLater = 1_000 * time.Hour

// recordForLater records a job that outlives its cause.
func (d *privacyDesk) recordForLater(ctx context.Context, data string) error {
	_, err := plainJob.Record(ctx, d.db, data, &occurrence.RecordOptions{Delay: muchLater})
	return err
}

// startFamily starts a flow that completes at once, with a child that runs for an hour.
func (d *privacyDesk) startFamily(o occurrence.RecordOptions) {
	d.Helper()
	child := flow.Define[string, string]("child", flow.Options{})
	child.Handle(d.worker, func(f *flow.Run, _ string) (string, error) { return "", flow.Sleep(f, "wait", time.Hour) })
	parent := flow.Define[string, string]("parent", flow.Options{})
	parent.Handle(d.worker, func(f *flow.Run, data string) (string, error) {
		_, err := child.StartChild(f, "child", data)
		return "", err
	})
	_, err := parent.Start(d.Context(), d.db, personalData, &o)
	require.NoError(d, err)
	d.work()
}

func (d *privacyDesk) pruneJobsAfter(wait time.Duration) {
	d.Helper()
	d.advance(wait)
	d.work()
	_, err := retention.PruneAll(d.Context(), d.db.(retention.Store), retention.Policy{Jobs: time.Minute}, nil)
	require.NoError(d, err)
}

func TestFlowWithADeletedChildListsNoStrangers(t *testing.T) {
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		d.startFamily(occurrence.RecordOptions{ID: person})
		d.record(d.define("stranger", func(ctx context.Context, data string) error {
			return errors.Join(d.recordForLater(ctx, data), relay.Send(ctx, d.db, relay.Message{Kind: "mail", Payload: []byte(data)}))
		}), strangersData, occurrence.RecordOptions{})
		d.work()
		d.publish()
		d.pruneJobsAfter(2 * time.Hour) // all but the child, which ends now
		d.pruneJobsAfter(2 * time.Hour)

		assert.Empty(d, d.plan(q).LeftAlone)
		d.requireErased(q)
		assert.Equal(d, 2, d.copiesOf(strangersData))
	})
}

func TestErasureSaysThatRetentionMayHaveCutALink(t *testing.T) {
	const advice = "ops.EraseDataSubject"
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		d.record(plainJob, personalData, occurrence.RecordOptions{ID: person, Delay: muchLater})
		_, err := retention.PruneAll(d.Context(), d.db.(retention.Store), retention.Policy{Inbox: time.Hour}, nil)
		require.NoError(d, err)
		assert.NotContains(d, fmt.Sprint(d.plan(q).Unknown), advice, "an inbox has no links")
		assert.Empty(d, d.erase(d.plan(ops.ErasureQuery{ID: "nobody", Scan: q.Scan})).Remains.Warnings)

		d.pruneJobsAfter(time.Hour)
		plan := d.plan(q)
		assert.Contains(d, fmt.Sprint(plan.Unknown), advice)
		assert.Empty(d, plan.Warnings, "the command would need -seen")
		outcome := d.erase(plan)
		assert.True(d, outcome.IsComplete)
		assert.Contains(d, fmt.Sprint(outcome.Remains.Warnings), advice)
	})
}

func TestErasureKnowsOfScheduledRetention(t *testing.T) {
	d := newPrivacyDesk(t)
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- retention.Run(ctx, d.db.(retention.Store), retention.Policy{Effects: time.Hour}, nil) }()
	assert.Eventually(t, func() bool {
		plan, err := ops.PlanErasure(ctx, d.db, quickSearch)
		return err == nil && strings.Contains(fmt.Sprint(plan.Unknown), "Retention has run")
	}, time.Minute, 10*time.Millisecond)
	stop()
	<-done
}
