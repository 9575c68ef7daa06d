package ops_test

import (
	"context"
	"errors"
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
	onEachDesk(t, func(d *privacyDesk, q ops.ErasureQuery) {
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
