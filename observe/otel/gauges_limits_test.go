package otel_test

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/observe/otel"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

func TestGaugesShowNamedLimitsWithoutTheirKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRecorder(sdktrace.NeverSample())
		db := memory.New()
		defer db.Close()
		incident.FillLimits(t, db)
		require.NoError(t, otel.RegisterGauges(observe.New(db, observe.Options{}), r.options))
		all := r.metrics(t)
		assert.Subset(t, all, []string{
			"countersign.limits.running event_store=default,limit=endpoint: 2",
			"countersign.limits.concurrency event_store=default,limit=endpoint: 2",
			"countersign.limits.keys event_store=default,limit=endpoint,state=paused: 1",
			"countersign.limits.keys event_store=default,limit=provider,state=full: 1",
			"countersign.limits.sampled event_store=default,limit=endpoint: 0",
		})
		assert.NotContains(t, strings.Join(all, "\n"), "slow")
	})
}
