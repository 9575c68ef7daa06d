package selftest

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/drivers"
)

// A serverFault is the one thing that is wrong with a [rowServer] or its driver.
type serverFault int

const (
	isSoundServer serverFault = iota

	keepsFirstSnapshot
	keepsSnapshotAfterReserve // a lock renews it
	readsCallInOrder
	readsUncommittedRows
	readsWaitForWriters
	readsLastButOneCommit
	stopsClockAtBegin

	locksNothing
	locksInProcess
	locksFirstRowOnly
	locksIndexEntryOnly
	locksNothingWithSkip
	locksAreAdvisory
	unlocksAtWrite
	unlocksBeforeCommit
	lockLeavesRowsOut
	readsBeforeLock
	putFailsAfterWait
	updatesWholeRows

	reservesNothing
	reservesInProcess
	reservesOneName
	reservesShortNames
	reservesOnlyOnce
	keepsNamesAfterCommit
	keepsNamesAfterRollback

	skipFindsLockedRows
	skipFailsAtLockedRows
	skipCountsLockedRows
	skipLeavesOwnRowsOut
	briefWaits
	briefLeavesRowsOut
	briefStaysSet

	givesUpAfterDeadlock
	givesUpAfterDeadlockOfNames
	givesUpAfterDuplicate
	trustsErrorOfBody
	goesOnAfterDeadlock
	goesOnAfterDuplicate
	keepsWritesOfLastRun
	commitsNothingAfterFailure
)

var (
	errServerDeadlock     = errors.New("deadlock")
	errServerNameDeadlock = errors.New("deadlock of names")
	errServerDuplicate    = errors.New("duplicate key")
)

// A rowServer is a database like MySQL at READ COMMITTED, with locks of rows and names, and with a deadlock detector. Its rows are those
// of the suite's own model, so it is only good for the cases of transactions.
type rowServer struct {
	fault serverFault

	mu       sync.Mutex // is held during each call of a transaction, except while that waits
	state    serverState
	previous serverState
	holders  map[string]*serverTx
	open     map[*serverTx]bool
	released chan struct{} // is closed and replaced when locks are released
}

func newRowServer(f serverFault) *rowServer {
	return &rowServer{fault: f, state: serverState{}, holders: map[string]*serverTx{}, open: map[*serverTx]bool{}, released: make(chan struct{})}
}

// A serverState is all tables. It never changes.
type serverState map[*driver.Table]*drivers.TableModel

func (s serverState) table(t *driver.Table) *drivers.TableModel {
	if s[t] == nil {
		return drivers.NewTableModel(t)
	}
	return s[t]
}

// with returns the state after some writes, or an error if they break a key or an index.
func (s serverState) with(writes ...driver.Write) (serverState, error) {
	next := serverState{}
	maps.Copy(next, s)
	for _, w := range writes {
		m := next.table(w.Table).Clone()
		next[w.Table] = m
		for i := range w.Len() {
			if w.Kind == driver.Insert && (m.Stored(w.Row(i)) != nil || !m.Allows(w.Row(i))) {
				return s, errServerDuplicate
			}
			m.Apply(driver.Write{Change: w.Change, Rows: driver.Rows{Width: w.Width, Values: w.Row(i)}})
		}
	}
	return next, nil
}

func (s serverState) read(r *driver.Read) {
	rows, _ := s.table(r.Table).Find(r)
	r.Found = driver.Rows{Width: len(r.Shown()), Values: slices.Concat(rows...)}
}

func (s *rowServer) release(isReleased func(name string, holder *serverTx) bool) {
	maps.DeleteFunc(s.holders, isReleased)
	close(s.released)
	s.released = make(chan struct{})
}

// A serverHandle is the driver of one process.
type serverHandle struct {
	*rowServer
	isBrief bool // see briefStaysSet
}

func (h *serverHandle) Writable(ctx context.Context) error { return store.CheckContext(ctx) }

func (h *serverHandle) Watch(ctx context.Context, _ func(string)) (time.Duration, error) {
	return time.Second, store.CheckContext(ctx)
}

func (h *serverHandle) Now(context.Context) (time.Time, error) { return time.Now(), nil }

func (h *serverHandle) Read(ctx context.Context, reads ...*driver.Read) error {
	if err := store.CheckContext(ctx); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	state := h.state
	for t := range h.open {
		if h.fault == readsWaitForWriters && len(t.writes) > 0 {
			return &store.BusyError{} // as it would after its busy timeout
		}
		if h.fault == readsUncommittedRows {
			state, _ = state.with(t.writes...)
		}
	}
	if h.fault == readsLastButOneCommit && reads[0].Index != nil {
		state = h.previous
	}
	for _, r := range reads {
		state.read(r)
	}
	return nil
}

func (h *serverHandle) Transact(ctx context.Context, body drivers.TxBody) error {
	if err := store.CheckContext(ctx); err != nil {
		return err
	}
	var kept []driver.Write
	for attempt := 1; ; attempt++ {
		t := &serverTx{serverHandle: h, began: time.Now(), writes: kept}
		h.mu.Lock()
		h.open[t] = true
		h.mu.Unlock()
		err := body(ctx, t)
		cause := t.failed
		if h.fault == trustsErrorOfBody || h.fault == commitsNothingAfterFailure {
			cause = err
		} else if cause != nil {
			err = cause
		}
		t.end(err == nil && t.failed == nil)
		if h.fault == keepsWritesOfLastRun {
			kept = t.writes
		}
		if !h.isWorthAnotherRun(cause) || errors.Is(cause, errServerDuplicate) && attempt == 3 {
			return err
		}
	}
}

func (h *serverHandle) isWorthAnotherRun(err error) bool {
	return errors.Is(err, errServerDeadlock) && h.fault != givesUpAfterDeadlock ||
		errors.Is(err, errServerNameDeadlock) && h.fault != givesUpAfterDeadlockOfNames ||
		errors.Is(err, errServerDuplicate) && h.fault != givesUpAfterDuplicate
}

type serverTx struct {
	*serverHandle
	began       time.Time
	writes      []driver.Write
	snapshot    serverState // of the first read, if the fault keeps one
	waitsFor    string
	givesUp     bool // at a lock, because of Brief
	autocommits bool // the server has ended it, and the driver has not noticed
	failed      error
}

func (t *serverTx) end(commits bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	keepsNames := commits && t.fault == keepsNamesAfterCommit || !commits && t.fault == keepsNamesAfterRollback
	if t.fault == unlocksBeforeCommit {
		t.releaseAll(false)
		t.mu.Unlock()
		time.Sleep(time.Millisecond) // the round trip of COMMIT
		t.mu.Lock()
	}
	if commits {
		t.commit()
	}
	delete(t.open, t)
	t.releaseAll(keepsNames)
}

func (t *serverTx) commit() {
	t.previous = t.state
	t.state, _ = t.state.with(t.writes...)
	t.writes = nil
}

// reservedPrefix begins the names of the locks that are no rows.
const reservedPrefix = '#'

func (t *serverTx) releaseAll(keepsNames bool) {
	t.release(func(name string, holder *serverTx) bool {
		return holder == t && (!keepsNames || name[0] != reservedPrefix)
	})
}

// fail ends the transaction on the server.
func (t *serverTx) fail(cause error) error {
	err := &store.BusyError{Err: cause}
	isDuplicate := errors.Is(cause, errServerDuplicate)
	if t.fault == goesOnAfterDeadlock && !isDuplicate || t.fault == goesOnAfterDuplicate && isDuplicate {
		t.writes, t.autocommits = nil, true
		t.releaseAll(false)
	}
	t.failed = err
	return err
}

// enter begins a call. A driver that has not noticed the end of its transaction forgets the error as soon as the body goes on.
func (t *serverTx) enter() error {
	t.mu.Lock()
	if t.autocommits {
		t.failed = nil
	}
	return t.failed
}

// isLockedByOther reports whether another transaction has a lock.
func (t *serverTx) isLockedByOther(name string) bool {
	holder := t.holders[name]
	if holder == nil || holder == t {
		return false
	}
	isLocal := t.fault == locksInProcess && name[0] != reservedPrefix || t.fault == reservesInProcess && name[0] == reservedPrefix
	return !isLocal || holder.serverHandle == t.serverHandle
}

// acquire waits for a lock.
func (t *serverTx) acquire(ctx context.Context, name string) error {
	defer func() { t.waitsFor = "" }()
	for t.isLockedByOther(name) {
		if t.givesUp || t.isBrief || !t.open[t.holders[name]] { // the last would be the end of the busy timeout
			return t.fail(errors.New("lock wait timeout"))
		}
		for other := t.holders[name]; other != nil; other = t.holders[other.waitsFor] {
			if other == t && name[0] == reservedPrefix {
				return t.fail(errServerNameDeadlock)
			}
			if other == t {
				return t.fail(errServerDeadlock)
			}
		}
		t.waitsFor = name
		released := t.released
		t.mu.Unlock()
		select {
		case <-released:
		case <-ctx.Done():
		}
		t.mu.Lock()
		if ctx.Err() != nil {
			return t.fail(ctx.Err())
		}
	}
	t.holders[name] = t
	return nil
}

func lockOfRow(t *driver.Table, x *driver.Index, row []any) string {
	if x == nil {
		return t.Name + " " + drivers.ValuesKey(row[:t.Key])
	}
	return x.Name + " " + drivers.ValuesKey(drivers.ColumnsIn(row, x.Columns))
}

// latest returns the committed rows with the transaction's own writes.
func (t *serverTx) latest() serverState {
	state, _ := t.state.with(t.writes...)
	return state
}

func (t *serverTx) Read(ctx context.Context, reads ...*driver.Read) error {
	defer t.mu.Unlock()
	if err := t.enter(); err != nil {
		return err
	}
	for _, r := range reads {
		if !r.Lock {
			t.readUnlocked(r)
		} else if err := t.lock(ctx, r); err != nil {
			return err
		}
	}
	for _, r := range reads {
		if !r.Lock && t.fault != readsCallInOrder {
			t.readUnlocked(r) // again, after the locks
		}
	}
	return nil
}

func (t *serverTx) readUnlocked(r *driver.Read) {
	if t.snapshot == nil || t.fault != keepsFirstSnapshot && t.fault != keepsSnapshotAfterReserve {
		t.snapshot = t.state
	}
	state, _ := t.snapshot.with(t.writes...)
	state.read(r)
}

// lock carries out a read with Lock. It has all columns, and only one look-up if it has a limit.
func (t *serverTx) lock(ctx context.Context, r *driver.Read) error {
	t.givesUp = t.givesUp || r.Brief && t.fault != briefWaits || r.Skip && t.fault == skipFailsAtLockedRows
	t.isBrief = t.isBrief || r.Brief && t.fault == briefStaysSet
	candidates := *r
	if t.fault != skipCountsLockedRows {
		candidates.Limit = 0
	}
	rows, _ := t.latest().table(r.Table).Find(&candidates)
	r.Found = driver.Rows{Width: len(r.Shown())}
	for n, row := range rows {
		if r.Limit > 0 && r.Found.Len() == r.Limit {
			break
		}
		name := lockOfRow(r.Table, nil, row)
		if t.fault == locksIndexEntryOnly {
			name = lockOfRow(r.Table, r.Index, row)
		}
		skips := r.Skip && t.fault != skipFailsAtLockedRows || t.fault == lockLeavesRowsOut || r.Brief && t.fault == briefLeavesRowsOut
		switch {
		case t.fault == locksNothing, t.fault == locksFirstRowOnly && n > 0:
		case r.Skip && t.fault == skipFindsLockedRows && t.isLockedByOther(name):
		case skips && t.isLockedByOther(name), r.Skip && t.fault == skipLeavesOwnRowsOut && t.holders[name] == t:
			continue
		case r.Skip && t.fault == locksNothingWithSkip:
		default:
			if err := t.acquire(ctx, name); err != nil {
				return err
			}
		}
		if t.fault != readsBeforeLock {
			row = t.latest().table(r.Table).Stored(row)
		}
		r.Found.Values = append(r.Found.Values, row...)
	}
	if t.fault == keepsSnapshotAfterReserve {
		t.snapshot = nil
	}
	return nil
}

func (t *serverTx) Write(ctx context.Context, writes ...driver.Write) error {
	defer t.mu.Unlock()
	if err := t.enter(); err != nil {
		return err
	}
	for _, w := range writes {
		if t.fault == putFailsAfterWait && w.Kind == driver.Put && t.isLockedByOther(lockOfRow(w.Table, nil, w.Values)) {
			return t.fail(errors.New("duplicate entry"))
		}
		if t.fault == updatesWholeRows && w.Kind == driver.Update {
			updated, _ := t.latest().with(w)
			w = drivers.RowWrite(driver.Put, w.Table, updated.table(w.Table).Stored(w.Values))
		}
		for i := 0; i < w.Len() && t.fault != locksAreAdvisory; i++ {
			for _, x := range drivers.KeyAndIndexes(w.Table) {
				if x != nil && (!x.Unique || w.Kind != driver.Insert) {
					continue
				}
				if err := t.acquire(ctx, lockOfRow(w.Table, x, w.Row(i))); err != nil {
					return err
				}
			}
		}
		if _, err := t.latest().with(w); err != nil {
			return t.fail(err)
		}
		t.writes = append(t.writes, w)
	}
	if t.autocommits {
		t.commit()
	}
	if t.fault == unlocksAtWrite {
		t.releaseAll(true)
	}
	return nil
}

func (t *serverTx) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	t.mu.Lock()
	rows, _ := t.latest().table(table).Find(drivers.LookUp(&driver.Query{Table: table, Equal: len(key)}, key...))
	t.mu.Unlock()
	return len(rows), t.Write(ctx, drivers.RowWrite(driver.Delete, table, rows...))
}

func (t *serverTx) Reserve(ctx context.Context, name string) error {
	defer t.mu.Unlock()
	if err := t.enter(); err != nil {
		return err
	}
	name = string(reservedPrefix) + name
	switch {
	case t.fault == reservesNothing:
		return nil
	case t.fault == reservesShortNames && len(name) > 64:
		return t.fail(errors.New("incorrect user-level lock name"))
	case t.fault == reservesOnlyOnce && t.holders[name] == t:
		return t.fail(errors.New("lock wait timeout"))
	case t.fault == reservesOneName:
		t.release(func(held string, holder *serverTx) bool { return holder == t && held[0] == reservedPrefix })
	}
	return t.acquire(ctx, name)
}

func (t *serverTx) Now(context.Context) (time.Time, error) {
	if t.fault == stopsClockAtBegin {
		return t.began, nil
	}
	return time.Now(), nil
}

func (t *serverTx) Notify(string) {}
