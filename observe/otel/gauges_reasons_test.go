package otel_test

import (
	"fmt"
	"regexp"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/observe/otel"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

var reasonSeries = regexp.MustCompile(`^countersign\.jobs\.waiting_by_reason queue=default/default,reason=(\w+),trigger=\S+: (\d+)$`)

// The store is the one on which the lists, status, health and the views are compared.
func TestGaugesAgreeOnTheReasons(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		database := countersigntest.Memory(t)
		db := database.Open()
		want := incident.FillWaits(t, db, database.Advance)
		for range 5 {
			require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "stock", Key: "warehouse"}))
		}
		r := newRecorder(sdktrace.NeverSample())
		require.NoError(t, otel.RegisterGauges(observe.New(db, observe.Options{}), r.options))

		all := r.metrics(t)
		got := map[jobwait.Wait]int{}
		for _, line := range all {
			if found := reasonSeries.FindStringSubmatch(line); found != nil {
				count, err := strconv.Atoi(found[2])
				require.NoError(t, err)
				got[jobwait.Wait(found[1])] += count
			}
		}
		assert.Equal(t, want, got)
		assert.Subset(t, all, []string{
			fmt.Sprint("countersign.jobs.failing queue=default/default,trigger=", incident.FailingKind, ": ", want[jobwait.Retrying]),
			fmt.Sprint("countersign.jobs.oldest_age queue=default/default,trigger=", incident.FailingKind, ": ", incident.WaitsDuration.Seconds()),
			"countersign.jobs.oldest_age queue=default/default,trigger=import: 0",
			"countersign.effects.waiting kind=stock: 5",
		})
	})
}
