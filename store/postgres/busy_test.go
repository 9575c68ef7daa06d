package postgres_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWritersOfABusyOwnerDoNotStarveItsReaders(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	backendtest.BusyOwners(t, func(t *testing.T) (writer, reader backendtest.Server[*postgres.Tx]) {
		dsn := suiteDatabase(t, serverDSN(t))
		o := postgres.Options{BusyTimeout: patience}
		return openApplication(t, dsn, o).Store, openApplication(t, dsn, o).Store
	})
}

// The driver's first wait for a lock is 10 ms, so a BusyTimeout of that length must not be taken for it.
func TestLockedRowIsBusyAtEachTimeout(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := migratedDatabase(t, serverDSN(t))
	holder := openUntilEnd(t, dsn)
	register(t, holder)
	lock, err := holder.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer lock.Rollback(context.Background())
	require.NoError(t, errorOf(lock.Exec(t.Context(), "SELECT FROM countersign.event_stores FOR UPDATE")))

	for _, timeout := range []time.Duration{9 * time.Millisecond, 10 * time.Millisecond, 11 * time.Millisecond} {
		options := &postgres.Options{BusyTimeout: timeout, PollOnly: true}
		var busy *store.BusyError
		s, err := postgres.New(t.Context(), holder.Pool(), options)
		for errors.As(err, &busy) { // a slow machine can need longer than the timeout to hand out a connection
			s, err = postgres.New(t.Context(), holder.Pool(), options)
		}
		require.NoError(t, err)
		assert.ErrorAs(t, registerNewType(t.Context(), s), &busy, timeout)
		require.NoError(t, s.Close())
	}
}
