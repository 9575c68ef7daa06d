package cost_test

import (
	"errors"
	"testing"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Every third tenant also has a schedule and an observer.
func TestOperationsReadTenantsInBatches(t *testing.T) {
	onMemoryAndMongo(t, func(t *testing.T, db *meteredDB) {
		ctx := t.Context()
		add := func(first, end int) {
			addTenants(t, db, first, end)
			s := db.newProcess()
			for i := first; i < end; i += 3 {
				schedule := occurrence.Schedule{ID: "s", Trigger: "due", Cron: "@daily", Payload: []byte("1")}
				observer := eventlog.ObserverKey{Sequence: eventlog.Log(tenant(i)), Name: "o"}
				require.NoError(t, errors.Join(
					s.SetSchedule(ctx, occurrence.SetSchedule{Scope: tenant(i).Scope(), Schedule: schedule}),
					errorOf(s.ClaimObserver(ctx, eventlog.ClaimObserver{Key: observer, Holder: "h"})),
				))
			}
		}
		looks := monitorAndRetention(t)
		looks["status"] = func(s engine.Store, tenants int) {
			backlogs, err := ops.Status(ctx, wrapper{store.Wrap(s)})
			require.NoError(t, err)
			assert.Len(t, backlogs, 2*tenants)
		}
		looks["list"] = func(s engine.Store, _ int) {
			require.NoError(t, errorOf(ops.List(ctx, wrapper{store.Wrap(s)}, ops.Filter{})))
		}
		looks["find"] = func(s engine.Store, _ int) {
			found, err := ops.Find(ctx, wrapper{store.Wrap(s)}, occurrence.ID(tenant(1).Scope(), "due", "0"))
			require.NoError(t, err)
			assert.Len(t, found, 1)
		}
		requireFewMoreStatements(t, db, add, looks)
	})
}
