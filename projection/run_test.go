package projection_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// countRecords runs a projection that appends one record to the owner "rows" for each record of "a".
// The runner stops after an hour at the latest.
func countRecords(t *testing.T, db projection.TxBackend[*memory.Tx]) <-chan error {
	p := projection.NewTx(db, "count", func(ctx context.Context, tx *memory.Tx, owner string, records []durable.Record) error {
		if owner != "a" {
			return nil
		}
		rows, _ := tx.LoadOwner(ctx, durable.LoadOwner{Owner: "rows"}) // unknown at first
		for i := range records {
			commit(t, tx, "rows", int(rows.Position)+i, "row")
		}
		return nil
	}, projection.Options{})
	ctx, stop := context.WithTimeout(t.Context(), time.Hour)
	t.Cleanup(stop)
	ended := make(chan error, 1)
	go func() { ended <- p.Run(ctx) }()
	time.Sleep(time.Second)
	return ended
}

func assertEndedByDrop(t *testing.T, db *memory.Store, err error) {
	t.Helper()
	assert.ErrorAs(t, err, new(*eventlog.UnknownObserverError))
	rows, err := db.LoadOwner(t.Context(), durable.LoadOwner{Owner: "rows"})
	require.NoError(t, err)
	assert.EqualValues(t, 1, rows.Position)
}

// pausingStore calls a function before the next transaction.
type pausingStore struct {
	*memory.Store
	pause atomic.Pointer[func()]
}

func (s *pausingStore) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	pause := s.pause.Swap(nil)
	if pause != nil {
		(*pause)()
	}
	return s.Store.InTx(ctx, body)
}

// laterClock is at a time when every lease has ended.
type laterClock struct{}

func (laterClock) Now() time.Time { return time.Now().Add(time.Hour) }

func TestPausedRunnerWritesNothingAfterADrop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		medium := memory.NewMedium()
		db := &pausingStore{Store: memory.Open(medium)}
		commit(t, db, "a", 0, "x")
		done := countRecords(t, db)
		drop := func() {
			later := memory.OpenWith(medium, &memory.Options{Clock: laterClock{}})
			assert.NoError(t, later.DropProjection(t.Context(), "count"))
		}
		db.pause.Store(&drop)
		commit(t, db, "a", 1, "y")
		assertEndedByDrop(t, db.Store, <-done)
	})
}
