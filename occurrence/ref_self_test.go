package occurrence_test

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Code that closes an order cancels its reminders, also when one of those has called it.
func TestJobThatCancelsItselfInItsTransactionCompletes(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	reminder := occurrence.Define[int]("reminder", occurrence.JobOptions{})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	occurrence.HandleTx(reminder, worker, db, func(ctx context.Context, tx *memory.Tx, _ int, _ occurrence.Claimed) error {
		return errors.Join(reminder.Ref("first").Cancel(ctx, tx, ""), reminder.Ref("second").Cancel(ctx, tx, ""))
	})
	for _, id := range []string{"first", "second"} {
		_, err := reminder.Record(t.Context(), db, 0, &occurrence.RecordOptions{ID: id})
		require.NoError(t, err)
	}
	assert.Len(t, countersigntest.Work(t, worker).Done, 1)
	for id, want := range map[string]occurrence.State{"first": occurrence.Completed, "second": occurrence.Cancelled} {
		job, err := reminder.Ref(id).Read(t.Context(), db)
		require.NoError(t, err)
		assert.Equal(t, want, job.State, id)
	}
}
