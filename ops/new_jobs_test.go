package ops_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An interruptedDriver calls interrupt before one of its reads and transactions.
type interruptedDriver struct {
	driver.Driver
	left      int
	interrupt func()
}

func (d *interruptedDriver) step() {
	if d.left--; d.left == -1 {
		d.interrupt()
	}
}

func (d *interruptedDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	d.step()
	return d.Driver.Read(ctx, reads...)
}

func (d *interruptedDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	d.step()
	return d.Driver.Transact(ctx, body)
}

// A worker takes the rows before each of the erasure's requests in turn.
func TestNoRowOutlivesAnErasureByBecomingAJob(t *testing.T) {
	acme := countersign.Namespace{EventStore: "default", Name: "acme"}
	d := ops.Decision{Operator: "ann", Reason: "asked for"}
	erasures := map[string]func(t *testing.T, plain, db store.Backend) (isComplete bool){
		"tenant": func(t *testing.T, _, db store.Backend) bool {
			outcome, err := ops.EraseTenant(t.Context(), db, d, acme, nil)
			require.NoError(t, err)
			return outcome.IsComplete
		},
		"id": func(t *testing.T, plain, db store.Backend) bool {
			plan, err := ops.PlanErasure(t.Context(), plain, ops.ErasureQuery{ID: "c-7", Scan: true})
			require.NoError(t, err)
			outcome, err := ops.EraseAll(t.Context(), db, d, plan, nil)
			require.NoError(t, err)
			return outcome.IsComplete
		},
	}
	for name, erase := range erasures {
		t.Run(name, func(t *testing.T) {
			for at := 0; ; at++ {
				db := memory.New().Store
				incident.InsertRows(t, db, 0, incident.Row{"tenant": "acme", "id": "parent", "order_key": "c-7", "kind": "order"})
				incident.TakeRows(t, db)
				parents, err := ops.Find(t.Context(), db, "parent")
				require.NoError(t, err)
				incident.SetMailSchema(t, db, `{"type":"integer"}`)
				const secret = `"123456789"`
				incident.InsertRows(t, db, 0,
					incident.Row{"tenant": "acme", "id": "c-7", "payload": secret},
					incident.Row{"tenant": "acme", "id": "c-7", "payload": secret, "kind": "text"},
					incident.Row{"cause": string(parents[0].Subject), "payload": secret, "kind": "text"})
				interrupted := &interruptedDriver{Driver: engine.DriverOf(db), left: at, interrupt: func() { incident.TakeRows(t, db) }}
				erasing := engine.New(interrupted, engine.Options{BusyTimeout: time.Minute})
				if isComplete := erase(t, db, erasing); !isComplete {
					require.True(t, erase(t, db, erasing), at)
				}

				var export bytes.Buffer
				require.NoError(t, storeadmin.Export(t.Context(), db, &export))
				require.NotContains(t, export.String(), "123456789", at)
				require.NotContains(t, export.String(), base64.StdEncoding.EncodeToString([]byte(secret)), at)
				if interrupted.left >= 0 {
					return
				}
			}
		})
	}
}

// answerWithRow handles a message whose only work is a row of the tenant acme.
func answerWithRow(t *testing.T, db *memory.Store) countersign.Subject {
	_, err := once.Do(t.Context(), db, once.Message{Handler: "order", ID: "42"}, func(context.Context, *memory.Tx) (int, error) { return 1, nil })
	require.NoError(t, err)
	message := countersign.NewSubject(countersign.MessageSubject, "order", "42")
	incident.InsertRows(t, db.Store, 0, incident.Row{"tenant": "acme", "cause": string(message)})
	return message
}

func TestRowsOfOneTenantAreListedAndCounted(t *testing.T) {
	db := memory.New()
	incident.RefuseRows(t, db.Store, incident.Row{"tenant": "eu", "id": "refused"}, incident.Row{"tenant": "us", "id": "refused"})
	incident.InsertRows(t, db.Store, 0, incident.Row{"tenant": "eu", "id": "pending"}, incident.Row{"tenant": "us", "id": "pending"})
	for title, filters := range map[string][]ops.Filter{
		"mail refused": {{Tenant: "eu"}, {Tenant: "eu", Kind: countersign.DeliverySubject, State: "dead_letter"}},
		"mail pending": {{Tenant: "eu", Kind: countersign.DeliverySubject, State: "waiting"}},
	} {
		for _, f := range filters {
			items := listAll(t, db, f)
			require.Len(t, items, 1, f)
			assert.Equal(t, title, items[0].Title)
			assert.Equal(t, "eu", items[0].Tenant)
			counts, err := ops.Count(t.Context(), db, f)
			require.NoError(t, err)
			assert.Contains(t, counts, ops.StateCount{State: string(f.State), Count: 1})
		}
	}
	assert.Empty(t, listAll(t, db, ops.Filter{Tenant: "eu", Kind: countersign.DeliverySubject, State: "refused"}))
}

func TestWhatHasCausedAPendingRowIsNotDone(t *testing.T) {
	db := memory.New()
	message := answerWithRow(t, db)
	assert.Equal(t, "waiting", show(t, db, message).Verdict.State)
	found, err := ops.Scan(t.Context(), db, "42")
	require.NoError(t, err)
	assert.Len(t, found, 2)
}

func TestRowLeadsTheErasureOfItsTenantToItsRequest(t *testing.T) {
	db := memory.New()
	message := answerWithRow(t, db)
	plan, err := ops.PlanErasure(t.Context(), db, ops.ErasureQuery{ID: "acme"})
	require.NoError(t, err)
	d := ops.Decision{Operator: "ann", Reason: "asked for"}
	byID, err := ops.EraseAll(t.Context(), db, d, plan, nil)
	require.NoError(t, err)
	assert.False(t, byID.IsComplete, "the id names a tenant that has work")

	outcome, err := ops.EraseTenant(t.Context(), db, d, countersign.Namespace{EventStore: "default", Name: "acme"}, nil)
	require.NoError(t, err)
	assert.True(t, outcome.IsComplete)
	assert.Equal(t, "erased", show(t, db, message).Verdict.State)
}

func TestRowsThatPassThroughAreNoAlarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer db.Close()
		rows := func() (found ops.Backlog) {
			all, err := ops.Status(t.Context(), db)
			require.NoError(t, err)
			if at := slices.IndexFunc(all, func(b ops.Backlog) bool { return b.Kind == ops.NewJobsPlace }); at >= 0 {
				found = all[at]
			}
			return found
		}
		incident.InsertRows(t, db.Store, time.Second, incident.Row{})
		young := rows()
		assert.Equal(t, 1, young.Waiting)
		assert.Empty(t, young.Note)
		incident.TakeRows(t, db.Store)

		incident.InsertRows(t, db.Store, time.Hour, incident.Row{})
		time.AfterFunc(250*time.Millisecond, func() { incident.TakeRows(t, db.Store) })
		assert.Zero(t, rows(), "its transaction has committed late")

		incident.InsertRows(t, db.Store, time.Hour, incident.Row{})
		time.AfterFunc(250*time.Millisecond, func() {
			incident.TakeRows(t, db.Store)
			incident.InsertRows(t, db.Store, time.Hour, incident.Row{})
		})
		assert.Equal(t, "its rows are being turned into jobs", rows().Note)
	})
}

func TestSearchSaysThatItHasLeftOutRows(t *testing.T) {
	db := memory.New()
	incident.InsertRows(t, db.Store, 0, append(slices.Repeat([]incident.Row{{}}, 10_000), incident.Row{"id": "last"})...)
	found, err := ops.Locate(t.Context(), db, "last", ops.LocateOptions{})
	require.NoError(t, err)
	assert.Empty(t, found.Matches)
	assert.Contains(t, found.Note, "first 10000 rows of new_jobs")
	found, err = ops.Locate(t.Context(), db, "last", ops.LocateOptions{Scan: true})
	require.NoError(t, err)
	assert.Len(t, found.Matches, 1)

	plan, err := ops.PlanErasure(t.Context(), db, ops.ErasureQuery{ID: "last"})
	require.NoError(t, err)
	assert.True(t, plan.IsPartial)
}

func TestRowsOfHiddenTenantsAreHidden(t *testing.T) {
	db := memory.New()
	incident.InsertRows(t, db.Store, 0, incident.Row{"tenant": "acme"})
	incident.RefuseRows(t, db.Store, incident.Row{"tenant": "acme", "id": "c-7"})
	incident.InsertRows(t, db.Store, 0, incident.Row{"tenant": "acme", "id": "c-7"})
	rows, err := ops.Find(t.Context(), db, "c-7")
	require.NoError(t, err)
	require.Len(t, rows, 2)

	limited := consoleOf(db, "bolt")
	found, err := ops.Find(t.Context(), limited, "c-7")
	require.NoError(t, err)
	assert.Empty(t, found)
	for _, row := range rows {
		_, err := ops.Show(t.Context(), limited, row.Subject, ops.ShowOptions{})
		require.ErrorAs(t, err, new(*ops.UnknownSubjectError))
		_, err = ops.Do(t.Context(), limited, ops.Decision{Action: ops.Erase, Subject: row.Subject, Operator: "ann", Reason: "a guess"})
		require.ErrorAs(t, err, new(*ops.UnknownSubjectError))
	}
}
