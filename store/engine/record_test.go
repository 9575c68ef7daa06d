package engine_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// triggerReads is the driver of an open transaction. It counts the calls that read triggers.
type triggerReads struct {
	driver.Tx
	calls int
}

func (d *triggerReads) Read(ctx context.Context, reads ...*driver.Read) error {
	if slices.ContainsFunc(reads, func(r *driver.Read) bool { return r.Table.Name == "triggers" && r.LookUps.Len() > 0 }) {
		d.calls++
	}
	return d.Tx.Read(ctx, reads...)
}

func (*triggerReads) Writable(ctx context.Context) error { return store.CheckContext(ctx) }

func (d *triggerReads) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return body(ctx, d)
}

func (*triggerReads) Watch(context.Context, func(string)) (time.Duration, error) {
	return 0, store.ErrNestedTransaction
}

func TestRecordReadsOnceAfterACommit(t *testing.T) {
	other := memory.New()
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), other, "send", "0", nil))
	database := engine.DriverOf(other.Store)
	db := engine.New(database, engine.Options{BusyTimeout: time.Minute})
	readsOf := func(result error, ids ...string) (each []int) {
		var committed func()
		err := database.Transact(t.Context(), func(ctx context.Context, open driver.Tx) error {
			reads := &triggerReads{Tx: open}
			var tx engine.Tx
			tx, committed = engine.Join(db, reads, &countersign.Settlement{})
			for _, id := range ids {
				reads.calls = 0
				require.NoError(t, tx.Record(ctx, "send", id, nil))
				each = append(each, reads.calls)
			}
			return result
		})
		require.ErrorIs(t, err, result)
		if err == nil {
			committed()
		}
		return each
	}
	assert.Equal(t, []int{3, 1}, readsOf(errors.New("roll back"), "1", "2"))
	assert.Equal(t, []int{3, 1}, readsOf(nil, "1", "2"), "a rollback leaves nothing in the cache")
	assert.Equal(t, []int{1, 1}, readsOf(nil, "3", "4"))
}
