package store_test

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAnyPassesOnTheErrorOfOpen(t *testing.T) {
	failure := errors.New("connection refused")
	db, err := store.Any((*memory.Store)(nil), failure)
	assert.Nil(t, db)
	assert.Same(t, failure, err)
	require.NoError(t, db.Close())

	_, err = store.Any((*memory.Store)(nil), nil)
	assert.ErrorIs(t, err, countersign.ErrMalformed)
}

func TestDatabaseHandsOutTheBackendAndItsTransaction(t *testing.T) {
	backend := memory.New()
	db, err := store.Any(backend, nil)
	require.NoError(t, err)
	assert.Same(t, backend, db.Unwrap())
	assert.Equal(t, store.CapabilitiesOf(backend), store.CapabilitiesOf(db))
	assert.True(t, port.IsUnwrapped(db))
	require.NoError(t, db.InTx(t.Context(), func(_ context.Context, tx store.Tx) error {
		assert.IsType(t, &memory.Tx{}, tx)
		return nil
	}))
	require.ErrorIs(t, db.InTx(t.Context(), nil), countersign.ErrMalformed)

	require.NoError(t, db.Close())
	_, err = backend.ListQueues(t.Context())
	require.ErrorIs(t, err, store.ErrClosed)
}

// A guarded store refuses new jobs and transactions.
type guarded struct{ store.Wrapper }

var errGuarded = errors.New("guarded")

func (guarded) RecordOccurrences(context.Context, occurrence.RecordOccurrences) ([]occurrence.Recorded, error) {
	return nil, errGuarded
}

func (guarded) InTx(context.Context, func(context.Context, *memory.Tx) error) error {
	return errGuarded
}

func TestDatabaseDoesNotLeadPastAWrapper(t *testing.T) {
	db, err := store.Any(guarded{store.Wrap(memory.New())}, nil)
	require.NoError(t, err)
	assert.False(t, port.IsUnwrapped(db))
	_, err = occurrence.Define[int]("job", occurrence.JobOptions{}).Record(t.Context(), db, 1, nil)
	require.ErrorIs(t, err, errGuarded)
	_, err = once.Do(t.Context(), db, once.Message{Handler: "h", ID: "1"}, func(context.Context, store.Tx) (int, error) { return 1, nil })
	require.ErrorIs(t, err, errGuarded)
}
