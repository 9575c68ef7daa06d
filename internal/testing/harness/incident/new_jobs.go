package incident

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

// A Row of the table new_jobs has the values of its columns. The kind is "mail" and the payload is 1, unless it has others.
type Row map[string]any

var lastRowNumber atomic.Int64

// InsertRows writes rows past the triggers, on any backend, as if they had been inserted some time ago.
func InsertRows(t testing.TB, db engine.Store, age time.Duration, rows ...Row) {
	t.Helper()
	tables := engine.Tables()
	table := tables[slices.IndexFunc(tables, func(t *driver.Table) bool { return t.Name == "new_jobs" })]
	now, err := engine.DriverOf(db).Now(t.Context())
	require.NoError(t, err)
	insert := driver.Write{Change: &driver.Change{Kind: driver.Insert, Table: table}, Rows: driver.Rows{Width: len(table.Columns)}}
	for _, row := range rows {
		usual := Row{"number": lastRowNumber.Add(1), "kind": "mail", "payload": "1", "inserted_at": now.Add(-age).UnixMicro()}
		values := insert.Add()
		for i, c := range table.Columns {
			value, isSet := row[c.Name]
			if !isSet {
				value = usual[c.Name]
			}
			values[i] = value
		}
	}
	require.NoError(t, engine.DriverOf(db).Transact(t.Context(), func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, insert) }))
}

// TakeRows does what a worker with TakeNewJobs does.
func TakeRows(t testing.TB, db engine.Store) {
	t.Helper()
	for hasMore := true; hasMore; {
		taken, err := port.Of(db).(runner.NewJobs).TakeNewJobs(t.Context())
		require.NoError(t, err)
		hasMore = taken.HasMore
	}
}

// SetMailSchema gives the kind "mail" a schema in the default event store.
func SetMailSchema(t testing.TB, db engine.Store, schema string) {
	t.Helper()
	mail := trigger.Trigger{ID: "mail", Schema: []byte(schema)}
	_, err := db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{EventStore: countersign.DefaultScope().EventStore, Triggers: []trigger.Trigger{mail}})
	require.NoError(t, err)
}

// RefuseRows makes dead letters of rows, whose payloads break the schema of "mail". It also takes the rows that are pending.
func RefuseRows(t testing.TB, db engine.Store, rows ...Row) {
	t.Helper()
	SetMailSchema(t, db, `{"type":"integer"}`)
	for _, row := range rows {
		row["payload"] = `"` + Secret + `"`
	}
	InsertRows(t, db, 0, rows...)
	TakeRows(t, db)
}
