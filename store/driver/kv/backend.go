package kv

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
)

// A Backend is a handle on a [Database]. It has everything that a user needs. The zero Backend
// is closed.
//
// It also has the methods of [store.Backend] and some more, which go doc does not show here.
// The documentation of package [store] lists them under "Methods".
type Backend struct {
	backendMark
	engine.Store
	handle *handle
}

type backendMark = engine.Unwrapped[Backend]

var (
	_ store.Backend    = (*Backend)(nil)
	_ store.Transactor = (*Backend)(nil)
)

// Open returns a handle. A nil clock is the system's.
func (d *Database) Open(clock countersign.Clock) Backend {
	return d.OpenWith(&OpenOptions{Clock: clock})
}

// OpenOptions are the options of a handle. Nil and the zero value are the defaults.
type OpenOptions struct {
	// Telemetry is told what the store and everything that uses it does, for metrics and traces. Nil tells nobody.
	Telemetry countersign.Telemetry

	// Keys encrypts personal data, so that it can be erased: see [countersign.KeyStore]. Nil encrypts nothing.
	Keys countersign.KeyStore

	// Clock is for tests. Nil is the system's.
	Clock countersign.Clock

	// Faults is for tests, too: it makes calls fail on demand. Package
	// [github.com/countersign/countersign/countersigntest] sets it.
	Faults driver.Faults
}

// OpenWith is [Database.Open] with more options.
func (d *Database) OpenWith(opts *OpenOptions) Backend {
	var o OpenOptions
	if opts != nil {
		o = *opts
	}
	if o.Clock == nil {
		o.Clock = countersign.SystemClock{}
	}
	h := &handle{database: d, clock: o.Clock, faults: o.Faults}
	options := engine.Options{BusyTimeout: d.options.BusyTimeout, Telemetry: o.Telemetry, Keys: o.Keys}
	return Backend{Store: engine.New(o.Faults.Wrap(h), options), handle: h}
}

// FirstStore lets the engine share its state between all handles of the database.
func (h *handle) FirstStore() engine.Store { return h.database.first }

// CanAbandon tells the engine whether it may give the write lock to others while a handler hangs inside Update. Only
// the store of package memory allows that.
func (h *handle) CanAbandon() bool {
	s, ok := h.database.store.(interface{ CanAbandon() bool })
	return ok && s.CanAbandon()
}

// Close closes the handle. The database keeps everything that was committed. It returns nil, also
// when called again.
func (b *Backend) Close() error {
	if b != nil && b.handle != nil {
		b.handle.closed.Store(true)
		if heard := b.handle.heard.Load(); heard != nil {
			(*heard)("") // wakes those who wait for events
		}
	}
	return nil
}

// Atomically implements [store.Transactor]. It is [Backend.InTx] for code that works on every
// backend.
func (b *Backend) Atomically(ctx context.Context, body func(ctx context.Context, tx store.Backend) error) error {
	if body == nil {
		return b.InTx(ctx, nil)
	}
	return b.InTx(ctx, func(ctx context.Context, tx *Tx) error { return body(ctx, tx) })
}

// A Tx is a backend in one transaction of [Backend.InTx].
//
// It also has the methods of [store.Backend] and some more, which go doc does not show here.
// The documentation of package [store] lists them under "Methods".
type Tx struct {
	txMark
	engine.Tx
}

type txMark = engine.Unwrapped[Tx]

var (
	_ store.Backend = (*Tx)(nil)
	_ once.Tx       = (*Tx)(nil)
)

// Record records a job in this transaction, so that a worker runs it only if the transaction commits. trigger is the job kind,
// and payload is encoded as JSON. Recording the same trigger and id again changes nothing, even after that job has ended. If
// the payload differs, the error is an [*github.com/countersign/countersign/occurrence.IDConflictError].
//
// The job is in the default queue. For a typed payload, a delay or another queue, pass this transaction to
// [github.com/countersign/countersign/occurrence.Job.Record] instead.
func (t Tx) Record(ctx context.Context, trigger, id string, payload any) error {
	return t.Tx.Record(ctx, trigger, id, payload)
}

// InTx runs body in a transaction, and commits it if body returns nil. An error of body rolls
// everything back and is returned as it is. body runs at most once, while other writers wait.
// Readers outside see the state from before until it has committed.
func (b *Backend) InTx(ctx context.Context, body func(ctx context.Context, tx *Tx) error) error {
	if body == nil {
		return &countersign.MalformedError{Field: "body", Reason: "is nil"}
	}
	if b == nil || b.handle == nil {
		return store.ErrClosed
	}
	return engine.InTx(ctx, b.Store, func(ctx context.Context, tx engine.Tx) error { return body(ctx, &Tx{Tx: tx}) })
}
