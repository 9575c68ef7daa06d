package sqlitedb

import (
	"context"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// A database is the [driver.Driver] of a store.
type database struct{ *Store }

// lookAgain is how often those who wait for events look for those of other processes,
// and of other stores on the same file. A commit of the same store wakes them at once.
const lookAgain = 100 * time.Millisecond

// Writable implements [driver.Driver].
func (d database) Writable(ctx context.Context) error {
	if err := d.ready(ctx); err != nil {
		return err
	}
	if d.readOnly {
		return &store.ReadOnlyError{}
	}
	if ctx.Value(inBody{d.Store}) != nil {
		return store.ErrNestedTransaction
	}
	d.turn.Announce(ctx)
	return nil
}

// Watch implements [driver.Driver].
func (d database) Watch(ctx context.Context, _ func(string)) (time.Duration, error) {
	if err := d.ready(ctx); err != nil {
		return 0, err
	}
	if ctx.Value(inBody{d.Store}) != nil {
		return 0, store.ErrNestedTransaction
	}
	return lookAgain, nil
}

func (s *Store) on(sess session) *transaction {
	return &transaction{s: sess, texts: s.texts, clock: s.options.Clock, busy: s.options.BusyTimeout}
}

// Read implements [driver.Reader].
func (d database) Read(ctx context.Context, reads ...*driver.Read) error {
	return d.read(ctx, func(s session) error { return d.on(s).Read(ctx, reads...) })
}

// Now implements [driver.Reader].
func (d database) Now(context.Context) (time.Time, error) { return d.options.Clock.Now(), nil }

// lockWriter waits until no other transaction of this store writes. Call unlock at the end.
func (d database) lockWriter(ctx context.Context) (unlock func(), err error) {
	if err := d.Writable(ctx); err != nil {
		return nil, err
	}
	if err := d.turn.Enter(ctx, d.options.BusyTimeout); err != nil {
		return nil, err
	}
	if d.closed.Load() {
		d.turn.Leave()
		return nil, store.ErrClosed
	}
	d.writer.tend()
	return func() {
		d.dropIfClosed()
		d.turn.Leave()
	}, nil
}

// Transact implements [driver.Driver].
func (d database) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	leave, err := d.lockWriter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	if err := d.writer.begin(ctx); err != nil {
		return err
	}
	open := true
	defer func() {
		if open {
			d.writer.rollback() // it failed, panicked, or has written nothing
		}
	}()
	tx := d.on(d.writer.s)
	if raw := d.writer.raw(func() error {
		err = body(context.WithoutCancel(ctx), tx)
		return nil
	}); raw != nil {
		err = wrap(raw, d.options.BusyTimeout)
	}
	if err != nil || tx.written == 0 {
		return err
	}
	open = false
	sure, err := d.writer.commit()
	switch {
	case err == nil:
		d.writer.wrote(tx.written)
		return nil
	case sure:
		return wrap(err, d.options.BusyTimeout)
	}
	return &driver.UnknownOutcomeError{Err: err}
}
