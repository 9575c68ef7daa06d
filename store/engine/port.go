package engine

import (
	"context"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/messagelock"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/savepoint"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/answers"
	"github.com/countersign/countersign/store/engine/internal/backfill"
	"github.com/countersign/countersign/store/engine/internal/inspector"
	"github.com/countersign/countersign/store/engine/internal/jobs"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/prune"
	"github.com/countersign/countersign/store/engine/internal/seal"
)

// This file implements the port, whose interfaces document the methods.
var (
	_ inspect.Port = (*storePort)(nil)
	_ inspect.Port = (*txPort)(nil)

	_ flowstore.Port = (*storePort)(nil)
	_ flowstore.Port = (*txPort)(nil)

	_ messagelock.Port = (*txPort)(nil)

	_ port.Freezable = (*storePort)(nil)
	_ port.Setup     = (*storePort)(nil)
	_ runner.NewJobs = (*storePort)(nil)
)

// carrier keeps the embedded field unexported.
type carrier = port.Carrier

// A storePort is the port of a [Store].
type storePort struct {
	operations
	store       Store
	connections int // see [Options]
}

func (p *storePort) Engine() any                   { return p.store }
func (p *storePort) Connections() int              { return p.connections }
func (p *storePort) Workers() registry.Workers     { return jobs.Workers(p.queues) }
func (p *storePort) Processes() registry.Processes { return p.store.base.reporter }
func (*storePort) IsTx() bool                      { return false }
func (*storePort) Savepoints() *savepoint.Stack    { return nil }

// HasPartitions implements [port.Setup].
func (p *storePort) HasPartitions() bool { return p.store.base.handle.Partition != nil }

// EnsureID implements [port.Setup].
func (p *storePort) EnsureID(ctx context.Context) error { return p.store.base.id.Open(ctx) }

// AdvanceBackfill implements [port.Setup].
func (p *storePort) AdvanceBackfill(ctx context.Context) { p.store.base.handle.AdvanceBackfill(ctx) }

// FinishBackfill implements [port.Setup].
func (p *storePort) FinishBackfill(ctx context.Context) error {
	return p.store.base.process.backfill.Finish(ctx, p.db)
}

// RepeatBackfill implements [port.Setup].
func (p *storePort) RepeatBackfill(ctx context.Context) error { return backfill.Run(ctx, p.db) }

// ListenForNewJobs implements [runner.NewJobs].
func (p *storePort) ListenForNewJobs(ctx context.Context) (woken <-chan struct{}, leave func()) {
	return jobs.ListenForNewJobs(ctx, p.queues)
}

// TakeNewJobs implements [runner.NewJobs].
func (p *storePort) TakeNewJobs(ctx context.Context) (runner.Taken, error) {
	return jobs.TakeNewJobs(ctx, p.queues, ledger.KeepIn)
}

// AvoidListening implements [port.Freezable].
func (p *storePort) AvoidListening() (resume func()) {
	calls := &p.store.base.process.pollOnlyCalls
	calls.Add(1)
	return func() { calls.Add(-1) }
}

// ReleasePasses implements [port.Freezable].
func (p *storePort) ReleasePasses(ctx context.Context) error {
	return prune.ReleasePasses(ctx, p.store.Retention)
}

// A txPort is the port of a [Tx].
type txPort struct {
	operations
	tx         Tx
	guard      *guard // nil outside of [InTx]
	savepoints *savepoint.Stack
	isRemote   bool // the database is on a server
}

func (p *txPort) Engine() any                  { return p.tx }
func (*txPort) Connections() int               { return 0 }
func (*txPort) Workers() registry.Workers      { return nil }
func (*txPort) Processes() registry.Processes  { return nil }
func (*txPort) IsTx() bool                     { return true }
func (p *txPort) Savepoints() *savepoint.Stack { return p.savepoints }

// Leases is for [handlertx.LeasesOf].
func (p *txPort) Leases() handlertx.Leases { return jobs.TxLeases{Queues: p.queues} }

// LockMessages implements [messagelock.Port].
func (p *txPort) LockMessages(ctx context.Context, req messagelock.Request) ([]once.Record, error) {
	return answers.LockMessages(ctx, p.db, req)
}

// PrepareAdmission is for [ack.Atomic].
func (p *txPort) PrepareAdmission(ctx context.Context, req ack.AdmitDelivery) (ledger.AdmitFunc, error) {
	if !p.isRemote {
		return p.ledger.AdmitDelivery, nil
	}
	return ledger.PrepareAdmission(ctx, p.ledger, req)
}

// operations are the same for a store and a transaction.
type operations struct {
	jobs.KindPauses
	db     driver.Driver
	sealer *seal.Sealer
	ledger *Ledger
	queues *Queues
	relays *Relays
}

func (o *operations) Flows() flowstore.Store { return jobs.Flows(o.queues) }

// PauseLimit implements [flowstore.Port].
func (o *operations) PauseLimit(ctx context.Context, req occurrence.ReleaseOccurrence) error {
	return jobs.PauseLimit(ctx, o.queues, req)
}

func (o *operations) Schedules() jobhost.Schedules { return jobs.Schedules(o.queues) }

func (o *operations) Letters() deadletter.Store { return ledger.Letters(o.ledger) }

func (o *operations) NewReader() inspect.Reader { return inspector.New(o.db, o.sealer) }

// ListSent implements [inspect.Port].
func (o *operations) ListSent(ctx context.Context) ([]inspect.Effect, error) {
	return inspector.ListSent(ctx, o.db)
}

func (o *operations) ListHandlers(ctx context.Context, prefix string) ([]string, error) {
	return answers.ListHandlers(ctx, o.db, prefix)
}

func (o *operations) ErasePartition(ctx context.Context, key eventlog.ObserverKey, source string, act audit.Act) error {
	return inspector.ErasePartition(ctx, o.db, key, source, act)
}

func (o *operations) EraseOutboxMessage(ctx context.Context, owner, id string, act audit.Act) (found bool, err error) {
	return outbox.EraseMessage(ctx, o.db, owner, id, act)
}

func (o *operations) ChangeNamedLimit(ctx context.Context, req inspect.ChangeNamedLimit) (found bool, err error) {
	return jobs.ChangeNamedLimit(ctx, o.queues, req)
}

func (o *operations) CountBehind(ctx context.Context, effects []inspect.Effect) ([]inspect.Behind, error) {
	return outbox.CountBehind(ctx, o.db, effects)
}

func (o *operations) LowerPruneMarks(ctx context.Context, req inspect.LowerPruneMarks) ([]inspect.PruneMark, error) {
	return prune.LowerMarks(ctx, o.db, req)
}
