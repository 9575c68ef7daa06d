package cost_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// replace records a job of the trigger "done" that replaces the one with its unique key, a second after the last record.
func replace(t *testing.T, db *meteredDB, id string, delay time.Duration) countersign.Subject {
	t.Helper()
	db.clock.Advance(time.Second)
	job := occurrence.Record{Trigger: "done", IdempotencyID: id, UniqueKey: uniqueKey, Replace: true, Delay: delay, Payload: []byte("{}")}
	require.NoError(t, record(t.Context(), db.newProcess(), tenant(0).Scope(), job))
	return countersign.NewSubject(countersign.JobSubject, occurrence.ID(tenant(0).Scope(), "done", id))
}

// addReplaced adds cancelled jobs of the trigger "done", and one that waits. They have another unique key.
func addReplaced(t *testing.T, db *meteredDB, first, end int) {
	t.Helper()
	db.clock.Advance(time.Minute)
	jobs := jobsOf("done", first, end)
	for i := range jobs {
		jobs[i].UniqueKey = "other"
		jobs[i].Replace = true
		jobs[i].Delay = 24 * time.Hour
	}
	require.NoError(t, record(t.Context(), db.newProcess(), tenant(0).Scope(), jobs...))
}

func openWithDone(t *testing.T) *meteredDB {
	t.Helper()
	db := openMetered(t, "memory")
	registerTriggers(t, db.newProcess(), "done")
	allowLeases(t, db.newProcess(), tenant(0).Scope(), "done")
	return db
}

func subjectsOfItems(items []ops.Item) (subjects []countersign.Subject) {
	for _, i := range items {
		subjects = append(subjects, i.Subject)
	}
	return subjects
}

func TestBoundedSearchFindsReplacedJobsBehindManyOthers(t *testing.T) {
	db := openWithDone(t)
	var chain []countersign.Subject
	for i := range 30 { // most keep the place of the job that they replace, and those with a delay don't
		var delay time.Duration
		if i >= 25 && i < 28 {
			delay = time.Minute
		}
		chain = append(chain, replace(t, db, fmt.Sprint("edit-", i), delay))
	}
	locate := func(wantsPartial bool) readCost {
		return db.costOf(func() {
			found, err := ops.Locate(t.Context(), db.newProcess(), uniqueKey, ops.LocateOptions{Bounded: true})
			require.NoError(t, err)
			require.ElementsMatch(t, chain, subjectsOfItems(found.Matches))
			assert.Equal(t, chain[len(chain)-1], found.Matches[0].Subject)
			assert.Equal(t, wantsPartial, found.IsPartial)
		})
	}
	locate(false)
	addReplaced(t, db, 0, 1100)
	before := locate(true)
	addReplaced(t, db, 1100, 2200)
	after := locate(true)
	assert.LessOrEqual(t, after.statements, before.statements)
	assert.LessOrEqual(t, after.rows, before.rows)
}

func TestBoundedErasureOfAUniqueKeyIsNotCalledComplete(t *testing.T) {
	db := openWithDone(t)
	s := db.newProcess()
	old := replace(t, db, "old", 0)
	settleAll(t, s, tenant(0).Scope(), "done", occurrence.Completed)
	get := newConsole(t, s)
	assert.NotContains(t, get("page=search&q="+uniqueKey), "search-partial")
	db.clock.Advance(time.Hour)
	addFinished(t, db, 1, 0, 1100)
	latest := replace(t, db, "latest", 0)

	assert.Contains(t, get("page=search&q="+uniqueKey), "Older jobs with the key can be missing")
	assert.Contains(t, get("page=erase&id="+uniqueKey), "has not looked at all jobs that can have this unique key")
	all, err := ops.Find(t.Context(), s, uniqueKey)
	require.NoError(t, err)
	assert.Equal(t, []countersign.Subject{latest, old}, subjectsOfItems(all))
	unbounded, err := ops.PlanErasure(t.Context(), s, ops.ErasureQuery{ID: uniqueKey})
	require.NoError(t, err)
	assert.Len(t, unbounded.Records, 2)

	outcome := eraseAll(t, db, ops.ErasureQuery{ID: uniqueKey, Bounded: true})
	assert.Equal(t, 1, outcome.Erased)
	assert.False(t, outcome.IsComplete)
	assert.Contains(t, fmt.Sprint(outcome.Remains.Unknown), "older jobs with this key can be missing")
	outcome = eraseAll(t, db, ops.ErasureQuery{ID: uniqueKey, Bounded: true, Scan: true})
	assert.Equal(t, 1, outcome.Erased)
	assert.True(t, outcome.IsComplete)
}

func TestBoundedErasureKeepsAScheduleWhoseJobsItCannotAllFind(t *testing.T) {
	db := openWithDone(t)
	addKeyAndSchedule(t, db.newProcess())
	bounded := ops.ErasureQuery{ID: scheduleID, Bounded: true}
	plan, err := ops.PlanErasure(t.Context(), db.newProcess(), bounded)
	require.NoError(t, err)
	require.Len(t, plan.Records, 1)
	assert.Empty(t, plan.Records[0].Obstacle)
	addReplaced(t, db, 0, 1100)

	outcome := eraseAll(t, db, bounded)
	assert.False(t, outcome.IsComplete)
	require.Len(t, outcome.Remains.Records, 1)
	assert.Contains(t, outcome.Remains.Records[0].Obstacle, "until you erase it with a scan")
	outcome = eraseAll(t, db, ops.ErasureQuery{ID: scheduleID})
	assert.Equal(t, 1, outcome.Erased)
	assert.True(t, outcome.IsComplete)
}

func eraseAll(t *testing.T, db *meteredDB, q ops.ErasureQuery) ops.ErasureOutcome {
	t.Helper()
	s := db.newProcess()
	plan, err := ops.PlanErasure(t.Context(), s, q)
	require.NoError(t, err)
	outcome, err := ops.EraseAll(t.Context(), s, ops.Decision{Operator: "ann", Reason: "asked"}, plan, nil)
	require.NoError(t, err)
	return outcome
}
