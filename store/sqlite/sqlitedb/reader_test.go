package sqlitedb_test

import (
	"context"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// onNewFile runs a test with a store on a virtual clock.
func onNewFile(t *testing.T, test func(t *testing.T, s *sqlitedb.Store)) {
	path := filepath.Join(t.TempDir(), "readers.db")
	synctest.Test(t, func(t *testing.T) {
		s, err := sqlitedb.Open(t.Context(), path, nil)
		require.NoError(t, err)
		defer func() { require.NoError(t, s.Close()) }()
		test(t, s)
	})
}

// readTogether begins so many reads, and ends them when each has a connection or waits for one.
func readTogether(t *testing.T, s *sqlitedb.Store, count int) {
	end := make(chan struct{})
	var reads sync.WaitGroup
	for range count {
		reads.Go(func() { assert.NoError(t, s.ReadUntil(t.Context(), end)) })
	}
	synctest.Wait()
	close(end)
	reads.Wait()
}

func queryOwn(t *testing.T, s *sqlitedb.Store) error {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	return s.DB().QueryRowContext(ctx, "SELECT 1").Scan(new(int))
}

func TestLimitedPoolHasAllConnectionsButTheWriter(t *testing.T) {
	for _, limit := range []int{2, 5, 10} {
		onNewFile(t, func(t *testing.T, s *sqlitedb.Store) {
			s.DB().SetMaxOpenConns(limit)
			assert.NoError(t, queryOwn(t, s), "before the first read")
			for range 2 {
				readTogether(t, s, 12)
			}
			assert.NoError(t, queryOwn(t, s))
			assert.Equal(t, 1, s.DB().Stats().InUse)
			assert.Zero(t, s.DB().Stats().MaxIdleClosed, "the second rush must not open the file again")
		})
	}
}

func TestLimitedPoolPreparesEachQueryOnce(t *testing.T) {
	onNewFile(t, func(t *testing.T, s *sqlitedb.Store) {
		s.DB().SetMaxOpenConns(2)
		_, err := s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "o", Mode: durable.EventHistory})
		require.NoError(t, err)
		var counts []int
		for range 3 {
			img, err := s.LoadOwner(t.Context(), durable.LoadOwner{Owner: "o"})
			require.NoError(t, err)
			assert.Equal(t, "o", img.Owner)
			counts = append(counts, s.PoolStatements())
			time.Sleep(time.Hour) // the pool closes the connection with its statements
		}
		assert.Positive(t, counts[0])
		assert.Equal(t, counts[0], counts[2])
	})
}

func TestLaterLimitGetsTheReadersBackAtTheNextRead(t *testing.T) {
	onNewFile(t, func(t *testing.T, s *sqlitedb.Store) {
		readTogether(t, s, 12)
		s.DB().SetMaxOpenConns(3)
		readTogether(t, s, 1)
		assert.Equal(t, 1, s.DB().Stats().InUse)
		assert.NoError(t, queryOwn(t, s))
	})
}

func TestStoreStillReadsUnderALimitOfOne(t *testing.T) {
	onNewFile(t, func(t *testing.T, s *sqlitedb.Store) {
		s.DB().SetMaxOpenConns(1)
		_, err := s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "o", Mode: durable.EventHistory})
		require.NoError(t, err)
		for range 3 {
			readTogether(t, s, 1)
			time.Sleep(time.Hour)
		}
	})
}

func TestLimitOfOneSurvivesAQuietStartAndOwnQueries(t *testing.T) {
	onNewFile(t, func(t *testing.T, s *sqlitedb.Store) {
		s.DB().SetMaxOpenConns(1)
		time.Sleep(time.Hour) // the pool closes the connection that Open has left
		readTogether(t, s, 3)
		assert.NoError(t, queryOwn(t, s))
		readTogether(t, s, 3)
	})
}

func TestReadersOfARushAreClosedWithinTwoMinutes(t *testing.T) {
	onNewFile(t, func(t *testing.T, s *sqlitedb.Store) {
		for range 2 {
			readTogether(t, s, 36)
			assert.Equal(t, 1+32, s.DB().Stats().InUse)
			for range 12 { // workers keep polling
				time.Sleep(10 * time.Second)
				synctest.Wait() // a reader that is in use at that moment is not given back
				readTogether(t, s, 1)
			}
			assert.Equal(t, 1+4, s.DB().Stats().OpenConnections)
		}
	})
}
