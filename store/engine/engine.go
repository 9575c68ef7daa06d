package engine

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// A Store carries out the requests of users on a database. The zero Store is closed.
type Store struct {
	*Owners
	*Events
	*Queues
	*Relays
	*Projections
	*Ledger
	*Retention
	*Acts
	*AnswerReader
	*Keys

	base *storeBase // nil in the zero Store
}

// A storeBase is what a store gives to its transactions and to the tools.
type storeBase struct {
	handle  handle
	process *processState
	keyring *keyring
	target  importTarget
	newer   func(context.Context) error // see [Options]
}

// processState is common to the stores of a process on one database: see [Beside].
type processState struct {
	shared shared
	events eventCache
	jobs   queueCache
	ledger recordCache
}

// Telemetry returns that of the options, or nil. Workers, relays and gates use it.
func (s Store) Telemetry() countersign.Telemetry {
	if s.base == nil {
		return nil
	}
	return s.base.handle.Telemetry
}

// Options of a [Store].
type Options struct {
	// BusyTimeout is how long a request waits for other writers, before it gets a
	// [*store.BusyError].
	BusyTimeout time.Duration

	// Remote says that the database is a server. A caller whose context ends does not
	// wait for its answer.
	Remote bool

	// MaxDeletes is for a database that limits the size or the duration of a transaction. An owner or a namespace with more rows
	// is erased in several transactions, of about this many rows each. With 0, an erasure is one transaction.
	MaxDeletes int

	Telemetry countersign.Telemetry // can be nil
	Keys      countersign.KeyStore  // can be nil

	// Newer is called when the tables are not as they should be. It returns a [*store.SchemaVersionError] if a later release has
	// changed them so that this one can't use them, or else nil. It can be nil.
	Newer func(ctx context.Context) error
}

// New returns a store on a database.
func New(db driver.Driver, opts Options) Store {
	return newStore(db, opts, &processState{})
}

// Beside returns a store on another handle of the same database. Appends through one
// wake those who wait on the other.
func Beside(s Store, db driver.Driver, opts Options) Store {
	return newStore(db, opts, s.base.process)
}

func newStore(db driver.Driver, opts Options, process *processState) Store {
	base := &storeBase{
		process: process,
		keyring: newKeyring(opts.Keys),
		target:  importTarget{DB: watched(db, opts.Newer), Shared: &process.shared},
		newer:   opts.Newer,
	}
	base.handle = handle{
		DB:          base.target.Guard(),
		Rows:        &roots{},
		Shared:      &process.shared,
		Telemetry:   opts.Telemetry,
		Changed:     process.shared.signals.wake,
		BusyTimeout: opts.BusyTimeout,
		Remote:      opts.Remote,
		MaxDeletes:  opts.MaxDeletes,
	}
	h := &base.handle
	sealer := newSealer(h, base.keyring)
	s := Store{
		Owners:       newOwners(h),
		Events:       newEvents(h, &process.events, sealer),
		Queues:       newQueues(h, &process.jobs, sealer),
		Relays:       newRelays(h),
		Ledger:       newLedger(h, &process.ledger),
		Acts:         newActs(h),
		AnswerReader: newAnswerReader(h),
		Keys:         newKeys(h),
		base:         base,
	}
	s.Projections = newProjections(h, s.Owners)
	s.Retention = newRetention(h, s.Queues, s.Ledger)
	return s
}

// WakeAll wakes all callers that wait for events, to be told that the store is closed.
func WakeAll(s Store) {
	if s.base != nil {
		s.base.process.shared.signals.wakeAll()
	}
}

// A Tx is what a [Store] can do in one transaction.
type Tx struct {
	*Owners
	*Events
	*Answers
	*Queues
	*Relays
	*Projections
	*Ledger
	*Acts
	*AnswerReader

	telemetry countersign.Telemetry
}

// Telemetry returns that of the store, or nil.
func (t Tx) Telemetry() countersign.Telemetry { return t.telemetry }

// Join returns the store in a transaction that is open already. Its results are
// provisional until committed is called. docs/drivers.md says what db must do.
func Join(s Store, db driver.Driver, settlement *countersign.Settlement) (tx Tx, committed func()) {
	base := s.base
	if base == nil {
		base = New(db, Options{}).base // the store is closed, and db says so
	}
	process := base.process
	var pending notices
	h := &handle{
		DB:         base.target.GuardJoined(watched(db, base.newer)),
		Rows:       base.handle.Rows.child(),
		Shared:     &process.shared,
		Telemetry:  base.handle.Telemetry,
		Joined:     true,
		Settlement: settlement,
		Changed:    pending.add,
		MaxDeletes: base.handle.MaxDeletes,
	}
	sealer := newSealer(h, base.keyring)
	tx = Tx{
		Owners:       newOwners(h),
		Events:       newEvents(h, &process.events, sealer),
		Answers:      newAnswers(h),
		Queues:       newQueues(h, &process.jobs, sealer),
		Relays:       newRelays(h),
		Ledger:       newLedger(h, &process.ledger),
		Acts:         newActs(h),
		AnswerReader: newAnswerReader(h),
		telemetry:    h.Telemetry,
	}
	tx.Projections = newProjections(h, tx.Owners)
	return tx, func() {
		settlement.Commit()
		sealer.committed()
		for notice := range pending.all() {
			process.shared.signals.wake(notice)
		}
	}
}

// Waiting returns how many requests wait for the next transaction. It is for tests of
// backends.
func Waiting(s Store) int {
	return s.base.handle.Waiting()
}

// Tables returns the tables that a database must have. Whoever writes a driver for a database
// with a schema makes it of them.
func Tables() []*driver.Table { return allTables() }

// allTables returns all tables, in the order of an export.
func allTables() []*driver.Table {
	return []*driver.Table{
		&ownerTable.Table, &historyTable.Table, &snapshotTable.Table, &inboxTable.Table, &outboxTable.Table, &receiptTable.Table,
		&eventStoreTable.Table, &definitionTable.Table, &sequenceTable.Table, &eventTable.Table, &tagTable.Table, &claimTable.Table,
		&effectReceiptTable.Table, &observerTable.Table, &partitionTable.Table, &skipTable.Table, &answerTable.Table,
		&triggerTable.Table, &queueTable.Table, &laneTable.Table, &occurrenceTable.Table, &idTable.Table, &scheduleTable.Table,
		&markTable.Table, &relayLeaseTable.Table, &parkedTable.Table, &storeTable.Table, &checkpointTable.Table, &latestTable.Table,
		&evidenceTable.Table, &refusedTable.Table, &closingTable.Table, &actTable.Table, &keyTable.Table,
	}
}

// DriverOf returns the driver of a store, for tests of backends.
func DriverOf(s Store) driver.Driver {
	if s.base == nil {
		return nil
	}
	return s.base.target.DB
}

// checkCall checks what every method needs. err is the result of the request's own check.
func checkCall(ctx context.Context, closed bool, err error) error {
	switch {
	case err != nil:
		return err
	case closed:
		return store.ErrClosed
	case ctx == nil:
		return store.CheckContext(ctx)
	}
	return nil
}

// change runs body in a transaction. unknown makes the error if its outcome is unknown.
func change(ctx context.Context, db driver.Driver, body func(ctx context.Context, tx driver.Tx) error, unknown func(err error) error) error {
	if err := db.Writable(ctx); err != nil {
		return err
	}
	err := db.Transact(ctx, body)
	if u, ok := errors.AsType[*driver.UnknownOutcomeError](err); ok {
		return unknown(u.Err)
	}
	return err
}
