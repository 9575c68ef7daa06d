package cost_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestErasureWithoutAScanDoesNotGrowWithFinishedRecords(t *testing.T) {
	db := openMetered(t, "memory")
	s := db.newProcess()
	registerTriggers(t, s, "done")
	allowLeases(t, s, tenant(0).Scope(), "done")
	costOfPlan := func() readCost {
		process := db.newProcess()
		return db.costOf(func() {
			plan, err := ops.PlanErasure(t.Context(), process, ops.ErasureQuery{ID: "0"})
			require.NoError(t, err)
			require.Len(t, plan.Records, 1)
		})
	}
	fillOutbox(t, s)
	addFinished(t, db, 1, 0, 1100)
	db.clock.Advance(time.Hour)
	addFinished(t, db, 1, 1100, 1600) // they fill the last page that the search for caused jobs reads
	before := costOfPlan()
	db.clock.Advance(time.Hour)
	addFinished(t, db, 1, 1600, 3200)
	after := costOfPlan()
	assert.LessOrEqual(t, after.statements, before.statements)
	assert.LessOrEqual(t, after.rows, before.rows)
}
