package occurrence_test

import (
	"context"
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

// A readRouter leads reads to one queue, and knows nothing of FindUniqueKey.
type readRouter struct {
	store.Wrapper
	target store.Wrapper
	scope  countersign.Scope
}

func (r readRouter) ReadOccurrence(ctx context.Context, req occurrence.ReadOccurrence) (occurrence.Occurrence, error) {
	req.Scope = r.scope
	return r.target.ReadOccurrence(ctx, req)
}

// A keyRouter also leads FindUniqueKey to that queue.
type keyRouter struct{ readRouter }

func (r keyRouter) FindUniqueKey(ctx context.Context, req occurrence.FindUniqueKey) (string, error) {
	req.Scope = r.scope
	return r.target.FindUniqueKey(ctx, req)
}

func TestFindRefusesAWrapperThatReadsElsewhere(t *testing.T) {
	ctx := t.Context()
	embedded := store.Wrap(countersigntest.Memory(t).Open())
	job := occurrence.Define[int]("job", occurrence.JobOptions{})
	for name, router := range map[string]readRouter{
		"another store": {embedded, store.Wrap(countersigntest.Memory(t).Open()), countersign.DefaultScope()},
		"another scope": {embedded, embedded, countersign.Namespace{EventStore: "shop", Name: "acme"}.Scope()},
	} {
		_, err := job.Record(ctx, router.target, 7, &occurrence.RecordOptions{ID: "id", UniqueKey: "key", Scope: router.scope})
		require.NoError(t, err, name)

		_, err = job.Find(ctx, router, "key", nil)
		assert.ErrorIs(t, err, errors.ErrUnsupported, name)
		assert.NotErrorAs(t, err, new(*occurrence.UnknownOccurrenceError), name)

		ref, err := job.Find(ctx, keyRouter{router}, "key", nil)
		require.NoError(t, err, name)
		assert.Equal(t, "id", ref.ID(), name)
	}
	_, err := job.Find(ctx, readRouter{embedded, embedded, countersign.DefaultScope()}, "key", nil)
	assert.ErrorAs(t, err, new(*occurrence.UnknownOccurrenceError), "a wrapper that changes nothing")
}
