package selftest

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A driverFault is a fault below the engine. The requests of flows have no public methods, so no other fault reaches them. Its zero
// value is sound.
type driverFault struct {
	unlocked   string // a table whose rows are not locked
	readsEarly bool   // a read finds what there was before it has waited for its lock
	isDeaf     bool   // nobody hears of other processes, or looks again
	writes     func([]driver.Write) []driver.Write
}

// A concurrentDriver lets transactions on package memory overlap, as a server does at READ COMMITTED. Each keeps its writes until
// it commits. One lock stands for those of all rows and names.
type concurrentDriver struct {
	driver.Driver
	driverFault
	lock *sync.Mutex // of the database
}

var errConflict = errors.New("another transaction has inserted the row")

func (d *concurrentDriver) Watch(context.Context, func(string)) (time.Duration, error) {
	if d.isDeaf {
		return time.Hour, nil
	}
	return 10 * time.Millisecond, nil
}

func (d *concurrentDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) (err error) {
	for range 10 {
		if err = d.try(ctx, body); !errors.Is(err, errConflict) {
			break
		}
	}
	return err
}

func (d *concurrentDriver) try(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	t := &concurrentTx{db: d}
	defer t.unlock()
	if err := body(ctx, t); err != nil {
		return err
	}
	return d.Driver.Transact(ctx, t.replay)
}

type concurrentTx struct {
	db      *concurrentDriver
	changes []func(context.Context, driver.Tx) error
	hasLock bool
}

func (t *concurrentTx) lock() {
	if !t.hasLock {
		t.db.lock.Lock()
		t.hasLock = true
	}
}

func (t *concurrentTx) unlock() {
	if t.hasLock {
		t.db.lock.Unlock()
	}
}

func (t *concurrentTx) replay(ctx context.Context, tx driver.Tx) error {
	for _, change := range t.changes {
		if err := change(ctx, tx); err != nil {
			return errors.Join(errConflict, err)
		}
	}
	return nil
}

// look calls f on the committed rows with the transaction's own changes, and keeps nothing.
func (t *concurrentTx) look(ctx context.Context, f func(tx driver.Tx) error) (err error) {
	rollback := t.db.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		if err = t.replay(ctx, tx); err == nil {
			err = f(tx)
		}
		return model.ErrBody
	})
	if !errors.Is(rollback, model.ErrBody) {
		return rollback
	}
	return err
}

func (t *concurrentTx) Read(ctx context.Context, reads ...*driver.Read) error {
	locks := slices.ContainsFunc(reads, func(r *driver.Read) bool { return r.Lock && r.LookUps.Len() > 0 && r.Table.Name != t.db.unlocked })
	switch {
	case locks && t.db.readsEarly:
		defer t.lock()
	case locks:
		t.lock()
	}
	return t.look(ctx, func(tx driver.Tx) error { return tx.Read(ctx, reads...) })
}

func (t *concurrentTx) Write(_ context.Context, writes ...driver.Write) error {
	kept := slices.Clone(writes)
	for i := range kept {
		kept[i].Values = slices.Clone(kept[i].Values)
	}
	if t.db.writes != nil {
		kept = t.db.writes(kept)
	}
	t.changes = append(t.changes, func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, kept...) })
	return nil
}

func (t *concurrentTx) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (n int, err error) {
	deleteAll := func(ctx context.Context, tx driver.Tx) (err error) {
		n, err = tx.DeleteAll(ctx, table, key...)
		return err
	}
	err = t.look(ctx, func(tx driver.Tx) error { return deleteAll(ctx, tx) })
	t.changes = append(t.changes, deleteAll)
	return n, err
}

func (t *concurrentTx) Reserve(context.Context, string) error {
	t.lock()
	return nil
}

func (t *concurrentTx) Now(ctx context.Context) (time.Time, error) { return t.db.Now(ctx) }

func (t *concurrentTx) Notify(string) {}

// A joinedDriver carries out each request in a transaction that is open already.
type joinedDriver struct{ driver.Tx }

func (joinedDriver) Writable(context.Context) error { return nil }

func (d joinedDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return body(ctx, d.Tx)
}

func (joinedDriver) Watch(context.Context, func(string)) (time.Duration, error) {
	return 0, store.ErrNestedTransaction
}

// A concurrentStore is the engine on a [concurrentDriver].
type concurrentStore struct {
	engine.Store
	Closer
	db *concurrentDriver
}

func (f driverFault) open(s *memory.Store, lock *sync.Mutex) suite.Backend {
	db := &concurrentDriver{Driver: engine.DriverOf(s.Store), driverFault: f, lock: lock}
	return &concurrentStore{Store: engine.New(db, engine.Options{BusyTimeout: time.Minute}), Closer: s, db: db}
}

func (s *concurrentStore) Atomically(ctx context.Context, body func(context.Context, store.Backend) error) error {
	var committed func()
	err := s.db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		var joined engine.Tx
		joined, committed = engine.Join(s.Store, joinedDriver{tx}, &countersign.Settlement{})
		return body(ctx, &joined)
	})
	if err == nil {
		committed()
	}
	return err
}

// So a mutant on this driver is killed for its fault, and not for the driver.
func TestSoundConcurrentDriverPassesTheCasesOfItsMutants(t *testing.T) {
	tier.Thorough(t)
	h := fault{driver: &driverFault{}}.harness()
	h.Parallel = true
	catalogue.RunGroups(t, h, "flows", "limits")
	for _, name := range []string{"once/batches_handle_only_new_messages", "once/concurrent_batches_handle_each_message_once"} {
		t.Run(name, func(t *testing.T) {
			if verdict := caseNamed(t, name).Try(t.Context(), h); verdict.Failed() {
				t.Errorf("%+v", verdict)
			}
		})
	}
}
