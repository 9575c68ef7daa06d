package occurrence_test

import (
	"errors"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFindTellsAMissingJobFromAMissingMethod(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	job := occurrence.Define[int]("job", occurrence.JobOptions{})
	tenant := &occurrence.FindOptions{Scope: countersign.Namespace{EventStore: "shop", Name: "acme"}.Scope()}
	recorded, err := job.Record(ctx, db, 7, &occurrence.RecordOptions{UniqueKey: "key", Scope: tenant.Scope})
	require.NoError(t, err)

	ref, err := job.Find(ctx, store.Wrap(db), "key", tenant)
	require.NoError(t, err)
	status, err := ref.Read(ctx, db)
	require.NoError(t, err)
	assert.Equal(t, recorded.ID, status.ID)

	unknown := new(*occurrence.UnknownOccurrenceError)
	_, err = job.Find(ctx, db, "key", nil)
	assert.ErrorAs(t, err, unknown)
	_, err = job.Find(ctx, db, "", tenant)
	assert.ErrorIs(t, err, countersign.ErrMalformed)

	adapter := struct{ store.Backend }{db}
	for _, lacking := range []occurrence.Queue{adapter, store.Wrap(adapter)} {
		_, err = job.Find(ctx, lacking, "key", tenant)
		assert.ErrorIs(t, err, errors.ErrUnsupported)
		assert.ErrorIs(t, err, countersign.ErrRefused)
		assert.NotErrorAs(t, err, unknown)
	}

	require.NoError(t, ref.Cancel(ctx, db, ""))
	_, err = db.EraseOccurrence(ctx, occurrence.EraseOccurrence{Scope: tenant.Scope, ID: recorded.ID, Operator: "ann"})
	require.NoError(t, err)
	_, err = job.Find(ctx, db, "key", tenant)
	assert.ErrorAs(t, err, unknown)
}
