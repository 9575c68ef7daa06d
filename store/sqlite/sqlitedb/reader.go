package sqlitedb

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/store"
	lib "modernc.org/sqlite/lib"
)

// A reader is a connection for reading, with its prepared statements. idle_readers.go says which ones the store keeps.
type reader struct {
	conn *sql.Conn
	s    *connSession
}

func (s *Store) reader(ctx context.Context) (*reader, error) {
	select {
	case r := <-s.readers:
		return r, nil
	default:
	}
	s.makeRoomForReader()
	conn, err := takeConn(ctx, s.db, s.options.BusyTimeout)
	if err != nil {
		return nil, wrap(err, s.options.BusyTimeout)
	}
	r := &reader{conn: conn}
	if err := conn.Raw(func(dc any) error {
		c, ok := dc.(driver.Conn)
		if !ok {
			return fmt.Errorf("%T is no driver.Conn", dc)
		}
		r.s = newConnSession(c)
		return nil
	}); err != nil {
		return nil, errors.Join(wrap(err, 0), conn.Close())
	}
	return r, nil
}

func (r *reader) raw(f func() error) error { return r.conn.Raw(func(any) error { return f() }) }

// drop closes the prepared statements, and gives the connection back to the pool.
func (r *reader) drop() {
	_ = r.conn.Raw(func(any) error { r.s.close(); return nil })
	_ = r.conn.Close()
}

// read calls f in a read transaction: everything that it reads is of one state. An error
// of f is returned as it is.
func (s *Store) read(ctx context.Context, f func(session) error) error {
	if err := s.ready(ctx); err != nil {
		return err
	}
	r, err := s.reader(ctx)
	if err != nil {
		return s.closedOr(err)
	}
	if s.ownsDB && r.s.isModernc && !s.keepsReaders() { // another driver may take the write lock for a transaction
		return s.closedOr(s.readPooled(ctx, r, f))
	}
	started := time.Now()
	var verdict, end error
	raw := r.raw(func() error {
		endRead := s.writer.reads.begin()
		defer endRead()
		if verdict = wrap(r.s.exec(ctx, "BEGIN", nil), time.Since(started)); verdict == nil {
			verdict = f(r.s)
		}
		// The end must not be cut short by the caller's context. It is also asked
		// for after a BEGIN that failed: a context that ends just then may have
		// left the transaction open.
		end = r.s.exec(context.WithoutCancel(ctx), "ROLLBACK", nil)
		return nil
	})
	if raw != nil || (end != nil && code(end) != lib.SQLITE_ERROR) { // ERROR: there is no transaction
		r.discard()
	} else {
		s.release(r)
	}
	if verdict == nil {
		verdict = wrap(errors.Join(raw, end), time.Since(started))
	}
	return s.closedOr(verdict)
}

// discard closes the connection for good: it may still be in a transaction.
func (r *reader) discard() {
	_ = r.conn.Raw(func(any) error { r.s.close(); return driver.ErrBadConn })
	_ = r.conn.Close()
}

// closedOr says what a call learns whose connection went away under it.
func (s *Store) closedOr(err error) error {
	if err != nil && s.closed.Load() {
		return store.ErrClosed
	}
	return err
}
