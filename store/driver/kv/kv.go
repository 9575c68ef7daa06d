package kv

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
)

// A Store maps keys to values. Keys are ordered byte by byte.
//
// Errors of read and write are returned unchanged. The store's own errors should be of package
// [store], for example a [*store.UnavailableError]: users see them.
type Store interface {
	// View calls read with one state of the store. It must not wait for writers: it is also
	// called while Update runs, even from the same goroutine.
	View(read func(Reader) error) error
	// Update calls write in a transaction and commits it if write returns nil. If write
	// panics, roll back. Two calls never run at the same time.
	//
	// If the commit fails and may be durable all the same, the error is an
	// [*driver.UnknownOutcomeError].
	Update(write func(Writer) error) error
}

// A Reader reads one state of a [Store]. What it returns is not changed, and not kept after View
// or Update has returned. It must not keep the keys that it gets.
type Reader interface {
	Get(key []byte) (value []byte, err error) // nil if there is no such key
	// Scan calls f for the keys that are at least from and less than to, in order, or
	// with descending in reverse order, until f returns false. f can call Get.
	Scan(from, to []byte, descending bool, f func(key, value []byte) bool) error
}

// A Writer is a transaction. Its reads see its own writes. The store can keep the slices that Put or Delete
// gets. No value is empty.
type Writer interface {
	Reader
	Put(key, value []byte) error
	Delete(key []byte) error
}

// Options of a [Database].
type Options struct {
	BusyTimeout time.Duration // how long to wait for another writer; 0 is 5 seconds

	// Poll is how often a reader that waits for events looks for what other processes have
	// written, and whether its handle was closed. 0 is a second.
	Poll time.Duration
}

// A Database is what the handles on one [Store] share: only one of them writes at a time.
type Database struct {
	store   Store
	options Options
	first   engine.Store // all handles wake each other, and share its write lock
}

// NewDatabase returns a database on a store. It calls [engine.Initialise], which reads parts of an old store once.
func NewDatabase(s Store, opts Options) *Database {
	opts.BusyTimeout, opts.Poll = cmp.Or(opts.BusyTimeout, 5*time.Second), cmp.Or(opts.Poll, time.Second)
	d := &Database{store: s, options: opts}
	d.first = engine.New(&handle{database: d, clock: countersign.SystemClock{}}, engine.Options{BusyTimeout: opts.BusyTimeout, OneWriter: true})
	_ = engine.Initialise(context.Background(), d.first) // if the store fails now, the first claim does it
	return d
}

// handle is a [driver.Driver].
type handle struct {
	database *Database
	clock    countersign.Clock
	faults   driver.Faults
	closed   atomic.Bool
	heard    atomic.Pointer[func(text string)] // see [driver.Driver]; nil if nobody has waited yet
}

var _ driver.Driver = (*handle)(nil)

func (d *handle) ready(ctx context.Context) error {
	if d == nil || d.closed.Load() {
		return store.ErrClosed
	}
	if err := d.faults.Call(); err != nil {
		return err
	}
	return store.CheckContext(ctx)
}

// Writable implements [driver.Driver].
func (d *handle) Writable(ctx context.Context) error { return d.ready(ctx) }

// Watch implements [driver.Driver].
func (d *handle) Watch(ctx context.Context, heard func(string)) (time.Duration, error) {
	d.heard.Store(&heard) // before it looks whether the handle is closed
	if err := d.Writable(ctx); err != nil {
		return 0, err
	}
	return d.database.options.Poll, nil
}

// Read implements [driver.Reader].
func (d *handle) Read(ctx context.Context, reads ...*driver.Read) error {
	if err := d.ready(ctx); err != nil {
		return err
	}
	return d.database.store.View(func(r Reader) error { return (&transaction{reader: r}).Read(ctx, reads...) })
}

// Now implements [driver.Reader].
func (d *handle) Now(context.Context) (time.Time, error) { return d.clock.Now(), nil }

// Transact implements [driver.Driver]. The engine has called Writable, and lets one caller in at a time.
func (d *handle) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if d.closed.Load() { // while the caller has waited for its turn
		return store.ErrClosed
	}
	return d.database.store.Update(func(w Writer) error {
		return body(context.WithoutCancel(ctx), &transaction{reader: w, writer: w, clock: d.clock})
	})
}
