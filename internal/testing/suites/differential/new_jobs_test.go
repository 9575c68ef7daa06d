package differential

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// listRows returns the tenants and titles of the rows of new_jobs, first the refused ones.
func listRows(t *testing.T, db store.Backend) (names []string, items []ops.Item) {
	t.Helper()
	for _, state := range []occurrence.State{"", "waiting"} {
		for f := (ops.Filter{Kind: countersign.DeliverySubject, State: state, Limit: 3}); ; {
			page, err := ops.List(t.Context(), db, f)
			require.NoError(t, err)
			items = append(items, page.Items...)
			if f.After = page.Next; f.After == "" {
				break
			}
		}
	}
	for _, i := range items {
		names = append(names, i.Tenant+" "+i.Title+" "+i.State)
	}
	return names, items
}

func operatorsDecision(action ops.Action, subject countersign.Subject) ops.Decision {
	return ops.Decision{Action: action, Subject: subject, Operator: "ann", Reason: "a test"}
}

func inTenant(name string) countersign.Namespace {
	return countersign.Namespace{EventStore: "default", Name: name}
}

// The steps share a store, because a new one is expensive on the servers. Each leaves new_jobs empty.
func TestOperatorsReachTheRowsOfNewJobs(t *testing.T) {
	t.Parallel()
	onEachDatabase(t, func(t *testing.T, db storetest.Backend) {
		for _, step := range []func(*testing.T, store.Backend, engine.Store){
			statusTellsOfRows, refusedRowIsReplayed, rowsAreErasedByID, rowsAreErasedWithTheirTenant, dropWaitsForWhoeverTakesRows, verifyFindsMalformedRows,
		} {
			step(t, db.(store.Backend), engineOf(db))
			left, _ := listRows(t, engineOf(db))
			require.Empty(t, left)
			require.Empty(t, brokenRules(t, engineOf(db)))
		}
	})
}

func statusTellsOfRows(t *testing.T, db store.Backend, s engine.Store) {
	incident.InsertRows(t, s, time.Hour, incident.Row{"id": "late-1"}, incident.Row{"order_key": "late-1"}, incident.Row{"id": "late-10"})
	all, err := ops.Status(t.Context(), db)
	require.NoError(t, err)
	require.Len(t, all, 1)
	assert.Equal(t, ops.NewJobsPlace, all[0].Kind)
	assert.Equal(t, 3, all[0].Waiting)
	assert.WithinDuration(t, time.Now().Add(-time.Hour), all[0].Since, 10*time.Minute)
	assert.Contains(t, all[0].Note, "nobody takes its rows")

	found, err := ops.Locate(t.Context(), db, "late-1", ops.LocateOptions{Bounded: true})
	require.NoError(t, err)
	assert.Len(t, found.Matches, 2)
	assert.Contains(t, found.Stories[0].Verdict.Text, "is still a row of new_jobs")

	storage, err := ops.ReadStorage(t.Context(), db)
	require.NoError(t, err)
	assert.EqualValues(t, 3, storage.Kinds[slices.IndexFunc(storage.Kinds, func(k ops.RecordKind) bool { return k.Name == "jobs" })].Rows)
	incident.TakeRows(t, s)
}

func refusedRowIsReplayed(t *testing.T, db store.Backend, s engine.Store) {
	ctx := t.Context()
	due := time.Date(2100, 1, 2, 3, 4, 5, 6000, time.UTC)
	incident.RefuseRows(t, s, incident.Row{
		"id": "bad", "tenant": "eu", "priority": int64(-3), "order_key": "o", "limit_key": "l", "unique_key": "u", "cause": "a cause", "due_at": due.UnixMicro(),
	})
	names, items := listRows(t, db)
	require.Equal(t, []string{"eu mail bad dead_letter"}, names)
	replay := operatorsDecision(ops.Replay, items[0].Subject)
	replay.Seen = items[0].Seen
	_, err := ops.Do(ctx, db, replay)
	require.ErrorIs(t, err, countersign.ErrRefused)
	require.ErrorContains(t, err, "integer")

	incident.SetMailSchema(t, s, "true")
	replay.DryRun = true
	_, err = ops.Do(ctx, db, replay)
	require.NoError(t, err)
	after, _ := listRows(t, db)
	require.Equal(t, names, after)

	replay.DryRun = false
	item, err := ops.Do(ctx, db, replay)
	require.NoError(t, err)
	assert.Equal(t, "recorded", item.State)
	scope := inTenant("eu").Scope()
	job, err := db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, "mail", "bad")})
	require.NoError(t, err)
	assert.JSONEq(t, `"`+incident.Secret+`"`, string(job.Payload))
	assert.Equal(t, []any{-3, "o", "l", "u", countersign.Subject("a cause")}, []any{job.Priority, job.OrderKey, job.LimitKey, job.UniqueKey, job.Cause})
	assert.True(t, due.Equal(job.NotBefore), job.NotBefore)

	_, err = ops.Do(ctx, db, replay)
	require.ErrorAs(t, err, new(*ops.UnknownSubjectError))
	assert.Equal(t, []string{"replay"}, actionsOn(t, db, replay.Subject))
}

func actionsOn(t *testing.T, db store.Backend, subject countersign.Subject) (actions []string) {
	page, err := ops.ListActs(t.Context(), db, ops.ActFilter{Record: string(subject)})
	require.NoError(t, err)
	for _, act := range page.Acts {
		actions = append(actions, act.Action)
	}
	return actions
}

func rowsAreErasedByID(t *testing.T, db store.Backend, s engine.Store) {
	ctx := t.Context()
	incident.RefuseRows(t, s, incident.Row{"id": "c-7", "tenant": "a"}, incident.Row{"id": "c-7", "tenant": "b"}, incident.Row{"id": "c-70", "tenant": "a"})
	incident.InsertRows(t, s, 0,
		incident.Row{"unique_key": "c-7", "tenant": "a"}, incident.Row{"cause": "c-7", "id": "caused", "tenant": "a"},
		incident.Row{"id": "c-7", "tenant": "b"}, incident.Row{"id": "c-70", "tenant": "a"})
	plan, err := ops.PlanErasure(ctx, db, ops.ErasureQuery{ID: "c-7", Tenant: "a", Scan: true})
	require.NoError(t, err)
	require.Len(t, plan.Records, 3)
	outcome, err := ops.EraseAll(ctx, db, operatorsDecision(ops.Erase, ""), plan, nil)
	require.NoError(t, err)
	assert.True(t, outcome.IsComplete, outcome.Remains)
	for _, erased := range plan.Records {
		assert.Equal(t, []string{"erase"}, actionsOn(t, db, erased.Subject))
	}
	neighbours := []string{"b mail c-7 dead_letter", "a mail c-70 dead_letter", "b mail c-7 pending", "a mail c-70 pending"}
	left, _ := listRows(t, db)
	require.Equal(t, neighbours, left)

	eraseJob := func(tenant, id string, isDryRun bool) []string {
		d := operatorsDecision(ops.Erase, countersign.NewSubject(countersign.JobSubject, occurrence.ID(inTenant(tenant).Scope(), "mail", id)))
		d.DryRun = isDryRun
		_, err := ops.Do(ctx, db, d)
		require.NoError(t, err)
		left, _ := listRows(t, db)
		return left
	}
	assert.Equal(t, neighbours, eraseJob("b", "c-7", true))
	assert.Equal(t, []string{neighbours[1], neighbours[3]}, eraseJob("b", "c-7", false))
	eraseJob("a", "c-70", false)
}

func rowsAreErasedWithTheirTenant(t *testing.T, db store.Backend, s engine.Store) {
	ctx := t.Context()
	incident.RefuseRows(t, s, incident.Row{"id": "1", "tenant": "acme"}, incident.Row{"id": "1", "tenant": "acme-north"})
	ofAcme := string(countersign.NewSubject(countersign.ScheduleSubject, "default", "acme", "daily"))
	incident.InsertRows(t, s, 0,
		incident.Row{"id": "2", "tenant": "acme"}, incident.Row{"id": "caused", "cause": ofAcme},
		incident.Row{"id": "2", "tenant": "acme-north", "cause": ofAcme}, incident.Row{"id": "3", "tenant": "acme", "event_store": "other"})
	before, _ := listRows(t, db)
	outcome, err := ops.EraseTenant(ctx, db, ops.Decision{DryRun: true}, inTenant("acme"), nil)
	require.NoError(t, err)
	assert.Equal(t, ops.TenantRecords{Jobs: 3, UnfinishedJobs: 3}, outcome.Found)
	left, _ := listRows(t, db)
	require.Equal(t, before, left)

	outcome, err = ops.EraseTenant(ctx, db, operatorsDecision(ops.Erase, ""), inTenant("acme"), nil)
	require.NoError(t, err)
	assert.True(t, outcome.IsComplete)
	assert.Len(t, outcome.LeftAlone, 1)
	left, _ = listRows(t, db)
	require.Equal(t, []string{"acme-north mail 1 dead_letter", "acme-north mail 2 pending", "acme mail 3 pending"}, left)

	require.NoError(t, errorOf(db.DropNamespace(ctx, inTenant("acme-north"))))
	left, _ = listRows(t, db)
	require.Equal(t, []string{"acme mail 3 pending"}, left)
	require.NoError(t, errorOf(db.DropNamespace(ctx, countersign.Namespace{EventStore: "other", Name: "acme"})))
}

func dropWaitsForWhoeverTakesRows(t *testing.T, db store.Backend, s engine.Store) {
	for round := range 3 {
		name := fmt.Sprint("leaver-", round)
		var rows []incident.Row
		for n := range 20 {
			rows = append(rows, incident.Row{"tenant": name, "payload": []string{"1", `"refused"`}[n%2]})
		}
		incident.InsertRows(t, s, 0, rows...)
		var taking sync.WaitGroup
		taking.Go(func() { assert.NoError(t, errorOf(port.Of(db).(runner.NewJobs).TakeNewJobs(t.Context()))) })
		assert.NoError(t, errorOf(db.DropNamespace(t.Context(), inTenant(name))))
		taking.Wait()
		outcome, err := ops.EraseTenant(t.Context(), db, ops.Decision{DryRun: true}, inTenant(name), nil)
		require.NoError(t, err)
		assert.Zero(t, outcome.Found)
	}
}

func verifyFindsMalformedRows(t *testing.T, db store.Backend, s engine.Store) {
	incident.InsertRows(t, s, 0, incident.Row{}, incident.Row{"payload": "{"})
	require.Equal(t, []string{"new_job"}, brokenRules(t, s))
	incident.TakeRows(t, s)
	_, items := listRows(t, db)
	require.Len(t, items, 1)
	_, err := ops.Do(t.Context(), db, operatorsDecision(ops.Replay, items[0].Subject))
	require.ErrorContains(t, err, "malformed")
	require.NotErrorIs(t, err, countersign.ErrMalformed, "the decision is not")
	require.NoError(t, errorOf(ops.Do(t.Context(), db, operatorsDecision(ops.Erase, items[0].Subject))))
}

func TestRowsOfNewJobsAreImportedBeforeLaterOnes(t *testing.T) {
	t.Parallel()
	source := memory.New().Store
	incident.RefuseRows(t, source, incident.Row{"id": "refused"})
	incident.InsertRows(t, source, 0, incident.Row{"id": "first"}, incident.Row{"id": "second", "inserted_at": nil})
	require.Equal(t, []string{"new_job"}, brokenRules(t, source))
	export := exportOf(t, source)

	onlyRows := memory.New().Store
	incident.InsertRows(t, onlyRows, 0, incident.Row{"number": int64(1 << 48)})
	require.ErrorContains(t, storeadmin.Import(t.Context(), onlyRows, strings.NewReader(export)), "not empty")
	require.ErrorIs(t, storeadmin.Import(t.Context(), memory.New().Store, strings.NewReader(exportOf(t, onlyRows))), countersign.ErrMalformed)

	onEachDatabase(t, func(t *testing.T, db storetest.Backend) {
		ctx := t.Context()
		s := engineOf(db)
		require.Error(t, storeadmin.Import(ctx, crashingProcess(db, 2, engine.Options{}), strings.NewReader(export)))
		incident.InsertRows(t, s, 0, incident.Row{"id": "during the import", "number": int64(1)})
		require.NoError(t, storeadmin.Import(ctx, s, strings.NewReader(export)))

		want := []string{"default mail refused dead_letter", "default mail first pending", "default mail second pending", "default mail during the import pending"}
		again := memory.New().Store
		require.NoError(t, storeadmin.Import(ctx, again, strings.NewReader(exportOf(t, s))))
		for _, imported := range []engine.Store{s, again} {
			names, _ := listRows(t, imported)
			assert.Equal(t, want, names)
			assert.Empty(t, brokenRules(t, imported))
			incident.TakeRows(t, imported)
			names, _ = listRows(t, imported)
			assert.Equal(t, want[:1], names)
		}
	})
}

// The database does not learn of imported numbers, and would give the same ones again.
func TestRowsThatSQLInsertsFollowTheImportedOnes(t *testing.T) {
	t.Parallel()
	source := memory.New().Store
	incident.InsertRows(t, source, 0, incident.Row{"id": "a", "number": int64(1)}, incident.Row{"id": "b", "number": int64(2)})
	for name, c := range newConsoles(t) {
		require.NoError(t, storeadmin.Import(t.Context(), port.Of(c.db).Engine().(engine.Store), strings.NewReader(exportOf(t, source))), name)
		_, inserted := c.query(t, "INSERT INTO "+c.tables+"new_jobs (kind, id, payload) VALUES ('mail', 'c', '1') RETURNING number")
		assert.Equal(t, [][]string{{"1"}}, inserted, name)
		names, _ := listRows(t, c.db)
		assert.Equal(t, []string{"default mail a pending", "default mail b pending", "default mail c pending"}, names, name)
	}
}
