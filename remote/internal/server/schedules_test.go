package server

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestScheduleTicksUntilItIsRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		c := serve(t, db).tenant(overJSON, neighbour)
		scope := wire.EncodeScope(neighbour)
		for _, cron := range []string{"@yearly", "CRON_TZ=Europe/Berlin 0 8 * * *"} {
			_, err := c.SetSchedule(t.Context(), &pb.SetScheduleRequest{Scope: scope, Trigger: "report", Cron: cron})
			require.NoError(t, err)
		}
		pass(8 * time.Hour)
		job := c.claimOne(neighbour, "w")
		assert.Equal(t, "schedule/report/2000-01-01T07:00:00Z", job.GetIdempotencyId())
		assert.Equal(t, "null", job.GetPayload())

		for range 2 {
			_, err := c.RemoveSchedule(t.Context(), &pb.RemoveScheduleRequest{Scope: scope, Trigger: "report"})
			require.NoError(t, err)
		}
		left, err := db.ListSchedules(t.Context(), neighbour)
		require.NoError(t, err)
		assert.Empty(t, left)
	})
}

func TestBadSchedulesAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t, newStore(t)).admin(overJSON)
		for _, req := range []*pb.SetScheduleRequest{
			{Trigger: "report"},
			{Trigger: "report", Cron: "every night"},
			{Trigger: "report", Cron: "*/90 * * * *"},
			{Trigger: "report", Cron: "0 8 31 6 *"},
			{Trigger: "report", Cron: "CRON_TZ=Europe/Atlantis 0 8 * * *"},
			{Trigger: "report", Cron: "@daily", Scope: wire.EncodeScope(whole)},
			{Trigger: jobstep.FlowTrigger("billing"), Cron: "@daily"},
			{Trigger: occurrence.GiveUpTrigger("report"), Cron: "@daily"},
			{Cron: "@daily"},
		} {
			requireError(t, "refused malformed", c.try("SetSchedule", req))
		}
	})
}
