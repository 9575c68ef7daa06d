// Package engine carries out the requests of all domains on any database: it reads the
// records that a request depends on, asks a rule, and writes the rule's plan. The
// database is a [driver.Driver], which knows none of the domains.
//
// It is for authors of backends. A backend embeds a [Store], and a [Tx] in its
// transactions.
//
// Each domain has its own files, with its tables:
//
//   - owners.go: [github.com/countersign/countersign/durable.Store]; closing.go: [github.com/countersign/countersign/durable.Operations]
//   - events.go: the methods of the event log and of the effect receipts, and how an append is
//     prepared; appends.go: their tables, and how appends are carried out; reads.go;
//     definitions.go; index.go: the constraint index; observers.go
//   - triggers.go, occurrences.go, claims.go, leasing.go, operations.go, schedules.go: the methods of the work queue; queues.go:
//     its tables
//   - relays.go: [github.com/countersign/countersign/relay.Store], which publishes the effects of owners
//   - feed.go, projections.go: [github.com/countersign/countersign/projection.Store], and the feed of all owners
//   - acts.go: [github.com/countersign/countersign/audit.Store], what operators have done; stories.go: reads that only they need
//   - sealing.go: the encryption of personal data, and [countersign.KeyStore]; keybinding.go: which key store is the right one
//   - retention.go: [github.com/countersign/countersign/retention.Store], which deletes old records; passes.go: its cursors
//   - erasures.go, drop.go: owners and namespaces that are too large to delete in one transaction
//   - copy.go: the format of an export; import.go; importguard.go refuses requests while an import is unfinished
//   - ledger.go: [github.com/countersign/countersign/ack.Ledger], the evidence of messages
//   - answers.go: the two methods of [github.com/countersign/countersign/once.Tx]
//   - table.go: rows as Go structs
//   - line.go: callers that share a transaction; roots.go: what saves them round trips
//   - newer.go: what a process learns when a later release changes the tables
package engine

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/group"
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

	telemetry countersign.Telemetry
	newer     func(context.Context) error

	db           driver.Driver // without the importGuard
	importChecks *importChecks
	maxDeletes   int
}

// Telemetry returns that of the options, or nil. Workers, relays and gates use it.
func (s Store) Telemetry() countersign.Telemetry { return s.telemetry }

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
	return newStore(db, opts, newShared())
}

func newShared() *shared {
	return &shared{catalogues: map[string]*catalog{}, triggers: map[triggerKey]compiledTrigger{}, lanes: map[countersign.Scope]laneView{}}
}

// Beside returns a store on another handle of the same database. Appends through one
// wake those who wait on the other.
func Beside(s Store, db driver.Driver, opts Options) Store {
	return newStore(db, opts, s.Events.shared)
}

func newStore(db driver.Driver, opts Options, common *shared) Store {
	known := &roots{random: rand.Uint32}
	guard := importGuard{Driver: watched(db, opts.Newer), passed: &importChecks{}}
	db = guard
	s := Store{
		db:           guard.Driver,
		importChecks: guard.passed,
		maxDeletes:   opts.MaxDeletes,

		Owners: &Owners{db: db, roots: known, line: newLine(db, opts, known, carryOutOwners(known))},
		Events: &Events{db: db, roots: known, line: newLine(db, opts, known, carryOutAppends(known, opts.MaxDeletes > 0)), shared: common},
	}
	s.telemetry, s.Owners.telemetry, s.Events.telemetry, s.newer = opts.Telemetry, opts.Telemetry, opts.Telemetry, opts.Newer
	s.appended = common.signals.wake
	s.Owners.changed = common.signals.wake
	s.Relays = &Relays{db: db, roots: known, line: newLine(db, opts, known, carryOutRelays(known)), changed: common.signals.wake, shared: common}
	s.Relays.line.reads = true
	s.Projections = &Projections{db: db, owners: s.Owners}
	s.Queues = &Queues{db: db, roots: known, line: newLine(db, opts, known, carryOutQueues(known)), changed: common.signals.wake, shared: common}
	s.Queues.line.reads, s.Queues.telemetry = true, opts.Telemetry
	s.Ledger = &Ledger{db: db, line: newLine(db, opts, known, carryOutLedger(&common.records, known))}
	s.Ledger.line.reads = true
	s.Keys = &Keys{db, known}
	s.Events.sealer = &sealer{keyring: newKeyring(opts.Keys), db: db, reader: db}
	s.Queues.sealer = s.Events.sealer
	s.Acts, s.AnswerReader = &Acts{db, known}, &AnswerReader{db}
	s.Retention = &Retention{db: db, roots: known, queues: s.Queues, ledger: s.Ledger, maxDeletes: opts.MaxDeletes}
	s.Owners.maxDeletes = opts.MaxDeletes
	s.Events.maxDeletes = opts.MaxDeletes
	return s
}

func newLine[R request](db driver.Driver, opts Options, known *roots, carryOut func(context.Context, driver.Tx, []R) error) *line[R] {
	l := &line[R]{db: db, busy: opts.BusyTimeout, queue: group.NewQueue[R](), remote: opts.Remote, roots: known, carryOut: carryOut}
	l.queue.Remote = opts.Remote
	return l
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
	known := &roots{random: rand.Uint32}
	common := newShared() // of a closed store: the driver says so
	if s.Events != nil {
		known.shared, common = s.Events.roots, s.Events.shared
	}
	var told notices
	db = watched(db, s.newer)
	if s.importChecks != nil {
		db = importGuard{Driver: db, passed: s.importChecks, joined: true}
	}
	tx = Tx{
		Owners:  &Owners{db: db, roots: known, settlement: settlement, line: &line[*ownerRequest]{db: db, roots: known, carryOut: carryOutOwners(known)}, changed: told.add},
		Events:  &Events{db: db, roots: known, settlement: settlement, line: &line[*appendRequest]{db: db, roots: known, carryOut: carryOutAppends(known, s.maxDeletes > 0)}, appended: told.add, shared: common},
		Answers: &Answers{db: db},
		Queues:  &Queues{db: db, roots: known, settlement: settlement, line: &line[*queueRequest]{db: db, roots: known, carryOut: carryOutQueues(known)}, changed: told.add, shared: common},
		Relays:  &Relays{db: db, roots: known, settlement: settlement, line: &line[*relayRequest]{db: db, roots: known, carryOut: carryOutRelays(known)}, changed: told.add, shared: common},
	}
	tx.Acts, tx.AnswerReader, tx.telemetry = &Acts{db, known}, &AnswerReader{db}, s.telemetry
	tx.Owners.telemetry, tx.Events.telemetry, tx.Queues.telemetry = s.telemetry, s.telemetry, s.telemetry
	keys := &sealer{db: db, reader: db, inTx: true}
	if s.Events != nil {
		keys.keyring = s.Events.sealer.keyring
	} else {
		keys.keyring = newKeyring(nil)
	}
	tx.Events.sealer = keys
	tx.Queues.sealer = keys
	tx.Events.maxDeletes = s.maxDeletes
	tx.Owners.maxDeletes = s.maxDeletes
	tx.Projections = &Projections{db: db, owners: tx.Owners}
	tx.Ledger = &Ledger{db: db, settlement: settlement, line: &line[*ledgerRequest]{db: db, roots: known, carryOut: carryOutLedger(&common.records, known)}}
	return tx, func() {
		settlement.Commit()
		keys.committed()
		for notice := range told.all() {
			common.signals.wake(notice)
		}
	}
}

// Waiting returns how many requests wait for the next transaction. It is for tests of
// backends.
func Waiting(s Store) int {
	return s.Owners.line.queue.Waiting() + s.Events.line.queue.Waiting() + s.Queues.line.queue.Waiting() + s.Relays.line.queue.Waiting() + s.Ledger.line.queue.Waiting()
}

// Tables returns the tables that a database must have. Whoever writes a driver for a database
// with a schema makes it of them.
func Tables() []*driver.Table {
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
func DriverOf(s Store) driver.Driver { return s.db }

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
