package engine

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/savepoint"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/answers"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/jobs"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/owners"
	"github.com/countersign/countersign/store/engine/internal/projections"
	"github.com/countersign/countersign/store/engine/internal/seal"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A Tx offers the operations of a [Store] inside one database transaction.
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
	carrier

	telemetry countersign.Telemetry
}

// Telemetry returns the store's telemetry, or nil.
func (t Tx) Telemetry() countersign.Telemetry { return t.telemetry }

// Join returns a [Tx] that runs the operations of the store s inside an already open transaction, such as a user's. The
// caller commits that transaction, and then calls committed. Until then, the results of the operations are provisional.
// To implement a backend's InTx method, use [InTx] instead.
//
// db is a driver that works inside the transaction. Its Transact calls the body without committing, its Writable
// returns [store.ErrTxDone] after the transaction has ended, and its Watch returns [store.ErrNestedTransaction].
// once.In needs db or its transaction to be a [driver.Savepointer].
//
// db must run concurrent requests one after another. After a database error, even in one of the user's own statements,
// it must either roll back to a savepoint, or make all later requests and the commit fail: the server may have ended
// the transaction.
func Join(s Store, db driver.Driver, settlement *countersign.Settlement) (tx Tx, committed func()) {
	base := s.base
	if base == nil {
		// The store s is closed, but Join can't return an error. So build the Tx on a placeholder store, and let its
		// operations return the error that they get from db.
		base = New(db, Options{}).base
	}
	process := base.process
	var pending txn.Notices
	p := &txPort{}
	watched := txn.WatchSchema(db, base.newer)
	id := base.id.Join(watched)
	h := &txn.Handle{
		DB:         base.target.GuardJoined(watched),
		Rows:       base.handle.Rows.Child(),
		Shared:     &process.shared,
		Telemetry:  base.handle.Telemetry,
		Port:       p,
		ID:         id,
		Joined:     true,
		Settlement: settlement,
		Changed:    pending.Add,
		MaxDeletes: base.handle.MaxDeletes,
		Partition:  base.handle.Partition,
	}
	h.AwaitStop = func(ctx context.Context) error { return process.backfill.AwaitStop(ctx, h.DB, h.Joined) }
	sealer := seal.NewSealer(h, base.keyring)
	queues := jobs.Join(h, &process.jobs, sealer, s.Queues)
	tx = Tx{
		Owners:       owners.New(h),
		Events:       events.New(h, &process.events, sealer),
		Answers:      answers.New(h),
		Queues:       queues,
		Relays:       outbox.NewRelays(h, &base.relays),
		Projections:  projections.New(h),
		Ledger:       ledger.New(h, &process.ledger),
		Acts:         acts.New(h),
		AnswerReader: answers.NewReader(h),
		carrier:      port.Carry[*Tx](p),
		telemetry:    h.Telemetry,
	}
	*p = txPort{operations: operations{jobs.KindPausesOf(queues), h.DB, sealer, tx.Ledger, queues, tx.Relays}, tx: tx}
	p.guard, _ = db.(*guard)
	p.isRemote = base.handle.Remote
	p.savepoints = savepoint.NewStack(savepointerOf(db), settlement)
	return tx, func() {
		settlement.Commit()
		id.Committed()
		sealer.Committed()
		jobs.Committed(queues)
		jobs.ReportUnread(queues)
		for notice := range pending.Take() {
			process.shared.Signals.Wake(notice)
		}
	}
}

// Record enqueues a job in this transaction. The job begins only after the commit. See [occurrence.RecordFollowUp].
func (t Tx) Record(ctx context.Context, trigger, id string, payload any) error {
	return occurrence.RecordFollowUp(ctx, jobs.FollowUps{Queues: t.Queues}, trigger, id, payload)
}
