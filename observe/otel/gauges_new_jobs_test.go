package otel_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/observe/otel"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

func TestGaugesCountTheRowsOfNewJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := countersigntest.Memory(t).Open()
		incident.RefuseRows(t, db.Store, incident.Row{})
		incident.InsertRows(t, db.Store, 3*time.Second, incident.Row{}, incident.Row{})
		r := newRecorder(sdktrace.NeverSample())
		require.NoError(t, otel.RegisterGauges(observe.New(db, observe.Options{}), r.options))
		assert.Subset(t, r.metrics(t), []string{"countersign.new_jobs.waiting : 2", "countersign.new_jobs.refused : 1", "countersign.new_jobs.oldest_age : 3"})
	})
}
