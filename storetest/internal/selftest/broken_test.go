package selftest

import (
	"context"
	"errors"
	"iter"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// A fault says in what a broken store differs from package memory, which passes every case. A nil
// function means no fault.
type fault struct {
	// call gets each request. next carries a request out as the sound store does.
	call func(ctx context.Context, b *broken, req any, next next) (any, error)

	atomically func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error
	closes     func(b *broken) error
	opened     func(d *data) // each time that a handle is opened
	killed     func(d *data)
	immune     bool                   // killing its server does nothing
	medium     *memory.Medium         // of all databases
	wire       wireFault              // of a server that is reached over the network; see remote_test.go
	driver     *driverFault           // below the engine, in place of all others; see concurrent_driver_test.go
	rows       func(h *suite.Harness) // changes the hooks for the user's rows; see mutants_rows_test.go

	// carrier replaces the port of the sound store.
	carrier func(b *broken) port.Carrier
}

type next func(ctx context.Context, req any) (any, error)

// data is what all handles on one database share.
type data struct {
	medium *memory.Medium
	server server
	ended  context.Context // ends with the case
	rows   sync.Mutex      // see concurrentDriver
	sync.Mutex
	kept map[any]any
}

func (d *data) get(key any) any {
	d.Lock()
	defer d.Unlock()
	return d.kept[key]
}

func (d *data) put(key, v any) {
	d.Lock()
	defer d.Unlock()
	d.kept[key] = v
}

// goodHarness uses package memory.
func goodHarness() suite.Harness { return fault{}.harness() }

func (f fault) harness() suite.Harness {
	return f.withRows(suite.Harness{
		New: func(t suite.T) suite.Opener {
			d := &data{ended: t.Context(), medium: f.medium, kept: map[any]any{}}
			if d.medium == nil {
				d.medium = memory.NewMedium()
			}
			return func(ctx context.Context, o suite.OpenOptions) (suite.Backend, error) {
				if f.opened != nil {
					f.opened(d)
				}
				s := memory.OpenWith(d.medium, &memory.Options{Clock: o.Clock, Faults: o.Faults, Keys: o.Keys})
				if f.driver != nil {
					return f.driver.open(s, &d.rows), nil
				}
				b := &broken{Backend: s, handle: s, data: d, clock: o.Clock, fault: f}
				b.carry()
				if o.Dial == nil {
					return b, nil
				}
				c := &client{server: &d.server, dial: o.Dial, fault: f.wire}
				b.fault.call, b.fault.atomically = c.call, c.atomically
				if err := d.server.start(t); err != nil {
					return nil, err
				}
				return b, c.idle(ctx, t)
			}
		},
		Wire:     true,
		Faults:   true,
		Supports: []rules.Feature{rules.KeysUntilEnded, rules.ClosingGivenUp},
		Plant: func(_ context.Context, b suite.Backend, img durable.Image) error {
			return b.(*broken).data.medium.Plant(img)
		},
		// A server that keeps what it acknowledged: there is nothing to lose but connections.
		Kill: func(_ context.Context, b suite.Backend) error {
			d := b.(*broken).data
			if f.killed != nil {
				f.killed(d)
			}
			if !f.immune {
				d.server.cut()
			}
			return nil
		},
	})
}

// broken is a memory store with a fault, or a transaction of such a store.
type broken struct {
	store.Backend // the sound store, or its transaction
	once.Tx       // of a transaction
	port.Carrier
	handle  *memory.Store
	data    *data
	clock   countersign.Clock
	fault   fault
	local   atomic.Value // of this handle
	outside *broken      // of a transaction: the handle
}

var (
	_ store.Backend    = (*broken)(nil)
	_ store.Transactor = (*broken)(nil)
)

// through sends a request through the fault.
func through[R, V any](ctx context.Context, b *broken, req R, sound func(context.Context, R) (V, error)) (V, error) {
	if b.fault.call == nil {
		return sound(ctx, req)
	}
	v, err := b.fault.call(ctx, b, req, func(ctx context.Context, req any) (any, error) { return sound(ctx, req.(R)) })
	res, _ := v.(V)
	return res, err
}

func (b *broken) CreateOwner(ctx context.Context, r durable.CreateOwner) (durable.Head, error) {
	return through(ctx, b, r, b.Backend.CreateOwner)
}
func (b *broken) LoadOwner(ctx context.Context, r durable.LoadOwner) (durable.Image, error) {
	return through(ctx, b, r, b.Backend.LoadOwner)
}
func (b *broken) CommitOwner(ctx context.Context, r durable.Commit) (durable.Committed, error) {
	return through(ctx, b, r, b.Backend.CommitOwner)
}
func (b *broken) AdvanceFence(ctx context.Context, r durable.AdvanceFence) (durable.Head, error) {
	return through(ctx, b, r, b.Backend.AdvanceFence)
}
func (b *broken) RecordReceipt(ctx context.Context, r durable.RecordReceipt) (durable.ReceiptRecorded, error) {
	return through(ctx, b, r, b.Backend.RecordReceipt)
}
func (b *broken) ReadHistory(ctx context.Context, r durable.ReadHistory) ([]durable.Record, error) {
	return through(ctx, b, r, b.Backend.ReadHistory)
}
func (b *broken) ReadPending(ctx context.Context, r durable.ReadPending) ([]durable.Effect, error) {
	return through(ctx, b, r, b.Backend.ReadPending)
}
func (b *broken) RegisterEventTypes(ctx context.Context, r eventlog.RegisterEventTypes) (eventlog.Registered, error) {
	return through(ctx, b, r, b.Backend.RegisterEventTypes)
}
func (b *broken) RegisterConstraints(ctx context.Context, r eventlog.RegisterConstraints) (eventlog.Registered, error) {
	return through(ctx, b, r, b.Backend.RegisterConstraints)
}
func (b *broken) ReadDefinitions(ctx context.Context, name string) (eventlog.Definitions, error) {
	return through(ctx, b, model.ReadDefinitions{EventStore: name}, func(ctx context.Context, r model.ReadDefinitions) (eventlog.Definitions, error) {
		return b.Backend.ReadDefinitions(ctx, r.EventStore)
	})
}
func (b *broken) AppendEvents(ctx context.Context, r eventlog.AppendEvents) (eventlog.Appended, error) {
	return through(ctx, b, r, b.Backend.AppendEvents)
}
func (b *broken) ReadEvents(ctx context.Context, r eventlog.ReadEvents) (eventlog.Page, error) {
	return through(ctx, b, r, b.Backend.ReadEvents)
}
func (b *broken) ReadTail(ctx context.Context, r eventlog.ReadTail) (eventlog.Tail, error) {
	return through(ctx, b, r, b.Backend.ReadTail)
}
func (b *broken) AwaitEvents(ctx context.Context, r eventlog.AwaitEvents) error {
	_, err := through(ctx, b, r, func(ctx context.Context, r eventlog.AwaitEvents) (any, error) {
		return nil, b.Backend.AwaitEvents(ctx, r)
	})
	return err
}
func (b *broken) DropNamespace(ctx context.Context, ns countersign.Namespace) (eventlog.Dropped, error) {
	return through(ctx, b, ns, b.Backend.DropNamespace)
}
func (b *broken) ClaimObserver(ctx context.Context, r eventlog.ClaimObserver) (eventlog.ObserverState, error) {
	return through(ctx, b, r, b.Backend.ClaimObserver)
}
func (b *broken) SaveObserver(ctx context.Context, r eventlog.SaveObserver) (eventlog.ObserverState, error) {
	return through(ctx, b, r, b.Backend.SaveObserver)
}
func (b *broken) RetryPartition(ctx context.Context, r eventlog.RetryPartition) (eventlog.Partition, error) {
	return through(ctx, b, r, b.Backend.RetryPartition)
}
func (b *broken) ReplayObserver(ctx context.Context, r eventlog.ReplayObserver) (eventlog.ObserverState, error) {
	return through(ctx, b, r, b.Backend.ReplayObserver)
}
func (b *broken) ReadObserver(ctx context.Context, key eventlog.ObserverKey) (eventlog.ObserverState, error) {
	return through(ctx, b, key, b.Backend.ReadObserver)
}
func (b *broken) ReadPartitions(ctx context.Context, r eventlog.ReadPartitions) ([]eventlog.Partition, error) {
	return through(ctx, b, r, b.Backend.ReadPartitions)
}
func (b *broken) AppendWithReceipt(ctx context.Context, r receipt.AppendWithReceipt) (receipt.Result, error) {
	return through(ctx, b, r, b.Backend.AppendWithReceipt)
}
func (b *broken) RecordEffect(ctx context.Context, r receipt.RecordEffect) (receipt.Result, error) {
	return through(ctx, b, r, b.Backend.RecordEffect)
}
func (b *broken) ReadReceipt(ctx context.Context, key receipt.Key) (receipt.Result, error) {
	return through(ctx, b, key, b.Backend.ReadReceipt)
}
func (b *broken) ListReceipts(ctx context.Context, r receipt.ListReceipts) ([]receipt.Receipt, error) {
	return through(ctx, b, r, b.Backend.ListReceipts)
}
func (b *broken) RegisterTriggers(ctx context.Context, r trigger.RegisterTriggers) (trigger.Registered, error) {
	return through(ctx, b, r, b.Backend.RegisterTriggers)
}
func (b *broken) ReadTriggers(ctx context.Context, r trigger.ReadTriggers) ([]trigger.Definition, error) {
	return through(ctx, b, r, b.Backend.ReadTriggers)
}
func (b *broken) RecordOccurrences(ctx context.Context, r occurrence.RecordOccurrences) ([]occurrence.Recorded, error) {
	return through(ctx, b, r, b.Backend.RecordOccurrences)
}
func (b *broken) ClaimOccurrences(ctx context.Context, r occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	return through(ctx, b, r, b.Backend.ClaimOccurrences)
}
func (b *broken) RenewLease(ctx context.Context, r occurrence.RenewLease) (occurrence.Settled, error) {
	return through(ctx, b, r, b.Backend.RenewLease)
}
func (b *broken) CompleteOccurrence(ctx context.Context, r occurrence.CompleteOccurrence) (occurrence.Settled, error) {
	return through(ctx, b, r, b.Backend.CompleteOccurrence)
}
func (b *broken) FailOccurrence(ctx context.Context, r occurrence.FailOccurrence) (occurrence.Settled, error) {
	return through(ctx, b, r, b.Backend.FailOccurrence)
}
func (b *broken) ReleaseOccurrence(ctx context.Context, r occurrence.ReleaseOccurrence) (occurrence.Settled, error) {
	return through(ctx, b, r, b.Backend.ReleaseOccurrence)
}
func (b *broken) ReadOccurrence(ctx context.Context, r occurrence.ReadOccurrence) (occurrence.Occurrence, error) {
	return through(ctx, b, r, b.Backend.ReadOccurrence)
}
func (b *broken) ListOccurrences(ctx context.Context, r occurrence.ListOccurrences) (occurrence.Page, error) {
	return through(ctx, b, r, b.Backend.ListOccurrences)
}
func (b *broken) ObserveOccurrences(ctx context.Context, r occurrence.ObserveOccurrences) iter.Seq2[occurrence.Snapshot, error] {
	return func(yield func(occurrence.Snapshot, error) bool) {
		for s, err := range b.Backend.ObserveOccurrences(ctx, r) {
			if !yield(through(ctx, b, r, func(context.Context, occurrence.ObserveOccurrences) (occurrence.Snapshot, error) { return s, err })) {
				return
			}
		}
	}
}
func (b *broken) FindOccurrences(ctx context.Context, r occurrence.FindOccurrences) ([]occurrence.ReadOccurrence, error) {
	return through(ctx, b, r, b.Backend.FindOccurrences)
}
func (b *broken) RetryQuarantined(ctx context.Context, r occurrence.RetryQuarantined) (occurrence.Settled, error) {
	return through(ctx, b, r, b.Backend.RetryQuarantined)
}
func (b *broken) CancelOccurrence(ctx context.Context, r occurrence.CancelOccurrence) (occurrence.Settled, error) {
	return through(ctx, b, r, b.Backend.CancelOccurrence)
}
func (b *broken) ConfigureTrigger(ctx context.Context, r occurrence.ConfigureTrigger) (occurrence.Settings, error) {
	return through(ctx, b, r, b.Backend.ConfigureTrigger)
}
func (b *broken) ExpireWorker(ctx context.Context, r occurrence.ExpireWorker) (int, error) {
	return through(ctx, b, r, b.Backend.ExpireWorker)
}
func (b *broken) PruneOccurrences(ctx context.Context, r occurrence.PruneOccurrences) (int, error) {
	return through(ctx, b, r, b.Backend.PruneOccurrences)
}
func (b *broken) ClaimEffects(ctx context.Context, r relay.ClaimEffects) ([]relay.Claimed, error) {
	return through(ctx, b, r, b.Backend.ClaimEffects)
}
func (b *broken) SettleEffects(ctx context.Context, r relay.SettleEffects) (relay.Settled, error) {
	return through(ctx, b, r, b.Backend.SettleEffects)
}
func (b *broken) ListParked(ctx context.Context, r relay.ListParked) (relay.Page, error) {
	return through(ctx, b, r, b.Backend.ListParked)
}
func (b *broken) RetryParked(ctx context.Context, r relay.ResolveParked) (relay.Settled, error) {
	return through(ctx, b, r, b.Backend.RetryParked)
}
func (b *broken) ReadProgress(ctx context.Context, r projection.ReadProgress) (projection.Progress, error) {
	return through(ctx, b, r, b.Backend.ReadProgress)
}
func (b *broken) SaveCheckpoint(ctx context.Context, r projection.SaveCheckpoint) error {
	_, err := through(ctx, b, r, func(ctx context.Context, r projection.SaveCheckpoint) (any, error) {
		return nil, b.Backend.SaveCheckpoint(ctx, r)
	})
	return err
}
func (b *broken) ReadLatest(ctx context.Context, r projection.ReadLatest) ([]durable.LatestValue, error) {
	return through(ctx, b, r, b.Backend.ReadLatest)
}
func (b *broken) AdmitDelivery(ctx context.Context, r ack.AdmitDelivery) (ack.Admitted, error) {
	return through(ctx, b, r, b.Backend.AdmitDelivery)
}
func (b *broken) RecordEvidence(ctx context.Context, r ack.RecordEvidence) (ack.Recorded, error) {
	return through(ctx, b, r, b.Backend.RecordEvidence)
}
func (b *broken) GetEvidence(ctx context.Context, key string) (ack.Record, error) {
	return through(ctx, b, key, b.Backend.GetEvidence)
}
func (b *broken) ListEvidence(ctx context.Context, r ack.ListEvidence) (ack.Page, error) {
	return through(ctx, b, r, b.Backend.ListEvidence)
}
func (b *broken) ListRefusedDeliveries(ctx context.Context, r ack.ListRefusedDeliveries) (ack.RefusedPage, error) {
	return through(ctx, b, r, b.Backend.ListRefusedDeliveries)
}
func (b *broken) PruneEvidence(ctx context.Context, limit int) (int, error) {
	return through(ctx, b, limit, b.Backend.PruneEvidence)
}
func (b *broken) LockMessage(ctx context.Context, key once.Key) (*once.Record, error) {
	return through(ctx, b, key, b.Tx.LockMessage)
}
func (b *broken) RecordAnswer(ctx context.Context, r once.Record) error {
	_, err := through(ctx, b, r, func(ctx context.Context, r once.Record) (any, error) { return nil, b.Tx.RecordAnswer(ctx, r) })
	return err
}

func (b *broken) CloseOwner(ctx context.Context, r durable.EndOwner) (durable.Closing, error) {
	return through(ctx, b, r, b.Backend.CloseOwner)
}

func (b *broken) EraseOwner(ctx context.Context, r durable.EndOwner) (durable.Closing, error) {
	return through(ctx, b, eraseOwner{r}, func(ctx context.Context, r eraseOwner) (durable.Closing, error) {
		return b.Backend.EraseOwner(ctx, r.EndOwner)
	})
}

func (b *broken) ListActs(ctx context.Context, r audit.ListActs) (audit.Page, error) {
	return through(ctx, b, r, b.Backend.ListActs)
}

// countEvidence is the request of CountEvidence, which has no arguments.
type countEvidence struct{}

func (b *broken) CountEvidence(ctx context.Context) (map[ack.State]int, error) {
	return through(ctx, b, countEvidence{}, func(ctx context.Context, _ countEvidence) (map[ack.State]int, error) {
		return b.Backend.CountEvidence(ctx)
	})
}

// findEvidence and findAnswers are the requests of FindEvidence and FindAnswers.
type findEvidence []string

func (b *broken) FindEvidence(ctx context.Context, keys []string) ([]ack.Record, error) {
	return through(ctx, b, findEvidence(keys), func(ctx context.Context, keys findEvidence) ([]ack.Record, error) {
		return b.Backend.FindEvidence(ctx, keys)
	})
}

type findAnswers []string

func (b *broken) FindAnswers(ctx context.Context, ids []string) ([]once.Answered, error) {
	return through(ctx, b, findAnswers(ids), func(ctx context.Context, ids findAnswers) ([]once.Answered, error) {
		return b.Backend.FindAnswers(ctx, ids)
	})
}

func (b *broken) Prune(ctx context.Context, p retention.Policy) (retention.Pruned, error) {
	return through(ctx, b, p, b.handle.Prune)
}

// eraseOwner tells a request to erase an owner from one to close it.
type eraseOwner struct{ durable.EndOwner }

func (b *broken) BuildIndex(ctx context.Context, q eventlog.Sequence) (eventlog.IndexProgress, error) {
	return through(ctx, b, q, b.handle.BuildIndex)
}

func (b *broken) DropObserver(ctx context.Context, req eventlog.DropObserver) error {
	_, err := through(ctx, b, req, func(ctx context.Context, req eventlog.DropObserver) (struct{}, error) {
		return struct{}{}, b.handle.DropObserver(ctx, req)
	})
	return err
}

func (b *broken) Close() error {
	if b.fault.closes != nil {
		return b.fault.closes(b)
	}
	return b.handle.Close()
}

// Atomically passes a transaction with the same fault to the body.
func (b *broken) Atomically(ctx context.Context, body func(context.Context, store.Backend) error) error {
	if b.fault.atomically != nil {
		return b.fault.atomically(ctx, b, body)
	}
	return b.handle.Atomically(ctx, func(ctx context.Context, tx store.Backend) error { return body(ctx, b.within(tx)) })
}

// carry gives the store the port of the sound one, or what the fault makes of that.
func (b *broken) carry() {
	b.Carrier = port.Pass(b.Backend)
	if b.fault.carrier != nil {
		b.Carrier = b.fault.carrier(b)
	}
}

func (b *broken) SignalFlow(ctx context.Context, req occurrence.SignalFlow) (bool, error) {
	return b.Backend.(occurrence.FlowController).SignalFlow(ctx, req)
}

func (b *broken) CancelFlow(ctx context.Context, req occurrence.CancelFlow) error {
	return b.Backend.(occurrence.FlowController).CancelFlow(ctx, req)
}

// within wraps a transaction of the sound store and adds the fault.
func (b *broken) within(tx store.Backend) *broken {
	in := &broken{outside: b, Backend: tx, handle: b.handle, data: b.data, clock: b.clock, fault: b.fault}
	in.Tx, _ = tx.(once.Tx)
	in.carry()
	return in
}

// image returns the image in the sound store, or one without an owner.
func (b *broken) image(owner string) durable.Image {
	img, _ := b.Backend.LoadOwner(context.Background(), durable.LoadOwner{Owner: owner})
	return img
}

// knows reports whether the owner has an inbox record with this id.
func (b *broken) knows(owner, inbox string) *durable.InboxRecord {
	for _, r := range b.image(owner).Inbox {
		if r.ID == inbox {
			return &r
		}
	}
	return nil
}

// edit changes the stored image without checking any rule. In a transaction it does nothing, because
// the transaction has its own copy.
func (b *broken) edit(owner string, change func(img *durable.Image)) {
	if img := b.image(owner); img.Owner != "" && b.outside == nil {
		change(&img)
		if err := b.data.medium.Plant(img); err != nil {
			panic(err) // the fault has no effect
		}
	}
}

// dry runs a request without keeping its changes and returns the error.
func dry(ctx context.Context, b *broken, req any) (err error) {
	if b.outside != nil {
		return nil
	}
	_ = b.handle.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		err = session.Ask(ctx, session.HandleOf(tx), req).Err
		return model.ErrBody
	})
	return err
}

// pause lets other goroutines run in the middle of an operation.
func pause() {
	for range 30 {
		runtime.Gosched()
	}
}

// The functions below make faults.

// sends returns a fault that changes requests of one type before they are carried out.
func sends[R any](change func(b *broken, req *R)) fault {
	return instead(func(_ context.Context, b *broken, req R, next func(R) (any, error)) (any, error) {
		req = deep.Clone(req)
		change(b, &req)
		return next(req)
	})
}

// returns returns a fault that changes what requests of one type return.
func returns[R, V any](change func(b *broken, req R, res *V, err *error)) fault {
	return instead(func(_ context.Context, b *broken, req R, next func(R) (any, error)) (any, error) {
		v, err := next(req)
		res, _ := v.(V)
		change(b, req, &res, &err)
		return res, err
	})
}

// shows returns a fault that changes results of one type, whatever the request was.
func shows[V any](change func(res *V)) fault {
	return fault{call: func(ctx context.Context, _ *broken, req any, next next) (any, error) {
		v, err := next(ctx, req)
		if res, ok := v.(V); ok && err == nil {
			change(&res)
			v = res
		}
		return v, err
	}}
}

// fails returns a fault that changes errors of one type, whatever the request was. No error means
// success.
func fails[E error](change func(E) error) fault {
	return fault{call: func(ctx context.Context, _ *broken, req any, next next) (any, error) {
		v, err := next(ctx, req)
		if e, ok := errors.AsType[E](err); ok {
			err = change(e)
		}
		return v, err
	}}
}

// instead returns a fault that carries out requests of one type in another way.
func instead[R any](f func(ctx context.Context, b *broken, req R, next func(R) (any, error)) (any, error)) fault {
	return fault{call: func(ctx context.Context, b *broken, req any, next next) (any, error) {
		if r, ok := req.(R); ok {
			return f(ctx, b, r, func(r R) (any, error) { return next(ctx, r) })
		}
		return next(ctx, req)
	}}
}

// and returns a fault with both calls.
func (f fault) and(other fault) fault {
	inner := f.call
	f.call = func(ctx context.Context, b *broken, req any, next next) (any, error) {
		return other.call(ctx, b, req, func(ctx context.Context, req any) (any, error) { return inner(ctx, b, req, next) })
	}
	return f
}

// isValid reports whether the contract allows the request.
func isValid(req any) bool { return req.(interface{ Check() error }).Check() == nil }
