package otel_test

import (
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/observe/otel"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

func TestGaugesCountFlowsThatNeedAttention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		database := countersigntest.Memory(t)
		db := database.Open()
		flows := incident.NewFlowTrouble(db)
		flows.Deadlock(t)
		flows.LeaveUnread(t, "bill-1")
		flows.Spin(t, "ann", 0, database.Advance)
		r := newRecorder(sdktrace.NeverSample())
		require.NoError(t, otel.RegisterGauges(observe.New(db, observe.Options{}), r.options))
		assert.Subset(t, r.metrics(t), []string{
			"countersign.flows.deadlocked queue=default/default,trigger=countersign.flow:transfer: 4",
			"countersign.jobs.quarantined queue=default/default,trigger=countersign.flow:transfer: 0",
			"countersign.flows.unread queue=default/default,trigger=countersign.flow:bill: 1",
			"countersign.flows.warned queue=default/default,trigger=countersign.flow:renewal: 1",
		})
	})
}
