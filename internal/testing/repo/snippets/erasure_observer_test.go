package snippets_test

import (
	"context"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// observerErasure says which steps of docs/run/erasure.md follow the destruction of a person's key.
type observerErasure struct{ waitsAMinute, waitsForObserver, deletesRows bool }

func TestErasureFromAnObserversTableNeedsEachStep(t *testing.T) {
	assert.Zero(t, observerErasure{waitsAMinute: true, waitsForObserver: true, deletesRows: true}.countRowsLeft(t))
	assert.NotZero(t, observerErasure{waitsForObserver: true, deletesRows: true}.countRowsLeft(t))
	assert.NotZero(t, observerErasure{waitsAMinute: true, deletesRows: true}.countRowsLeft(t))
	assert.NotZero(t, observerErasure{waitsAMinute: true, waitsForObserver: true}.countRowsLeft(t))
}

// countRowsLeft erases a person. One replay begins while the process still remembers the key, and lasts beyond that
// minute. Another replay follows the erasure.
func (e observerErasure) countRowsLeft(t *testing.T) (rows int) {
	synctest.Test(t, func(t *testing.T) {
		ctx, _ := newRunContext(t)
		keys := countersigntest.Memory(t).Open()
		db, err := sqlite.Open(ctx, filepath.Join(t.TempDir(), "shop.db"), &sqlite.Options{Keys: keys})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		_, err = db.DB().ExecContext(ctx, "CREATE TABLE purchases (subject TEXT, content BLOB)")
		require.NoError(t, err)
		event := newOrderPlaced()
		event.Subject = "customer-7"
		_, err = newOrderLog(t, db).Append(ctx, event)
		require.NoError(t, err)

		key := eventlog.ObserverKey{Sequence: eventlog.Log(europe), Name: "purchases"}
		observer, err := eventlog.NewObserver(db, func(ctx context.Context, d eventlog.Delivery) error {
			if d.Erased {
				return nil
			}
			time.Sleep(20 * time.Second)
			_, err := db.DB().ExecContext(ctx, "INSERT INTO purchases VALUES (?, ?)", d.Subject, d.Content)
			return err
		}, eventlog.ObserverOptions{Name: key.Name, Sequence: key.Sequence})
		require.NoError(t, err)
		replay := func() {
			_, err := db.ReplayObserver(ctx, eventlog.ReplayObserver{Key: key})
			assert.NoError(t, err)
			assert.NoError(t, observer.CatchUp(ctx))
		}
		replayed := make(chan struct{})
		go func() {
			defer close(replayed)
			assert.NoError(t, observer.CatchUp(ctx))
			time.Sleep(30 * time.Second)
			replay()
		}()
		time.Sleep(time.Second) // the observer has decrypted the event

		require.NoError(t, keys.DestroySubjectKey(ctx, "customer-7"))
		if e.waitsAMinute {
			time.Sleep(time.Minute)
		}
		if e.waitsForObserver {
			require.NoError(t, eventlog.WaitCaughtUp(ctx, db, key))
		}
		if e.deletesRows {
			_, err = db.DB().ExecContext(ctx, "DELETE FROM purchases WHERE subject = ?", "customer-7")
			require.NoError(t, err)
		}

		<-replayed
		replay()
		rows = queryNumber(t, db.DB(), "SELECT count(*) FROM purchases")
	})
	return rows
}
