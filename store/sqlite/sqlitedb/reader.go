package sqlitedb

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
	lib "modernc.org/sqlite/lib"
)

// A reader is a connection for reading, with its prepared statements.
// [Store.release] decides which ones the store keeps.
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

// Opening a connection parses the whole schema, which costs far more than a read. But an open one takes 3 to 4.5 MB. So
// a store with a pool of its own has idle connections in two places:
//
//   - The store keeps readers, with their prepared statements. The pool counts those as in use. So if the user has
//     limited the pool, the store keeps none, or they could leave no connection for the user's own queries.
//   - The pool keeps the connections that the store gives back, and closes each after poolIdleTime without use.
//
// After a rush of reads, the store gives back all but steadyReaders. If the rush goes on, the next reads find those
// connections in the pool, and only prepare their statements again.
const (
	maxIdleReaders = 32 // in each of the two places
	steadyReaders  = 4
	surplusTime    = 20 * time.Second // for which the store keeps more than steadyReaders
	poolIdleTime   = time.Minute
)

// release keeps a reader for the next read, or gives its connection back to the pool.
func (s *Store) release(r *reader) {
	if !s.keepsReaders() {
		r.drop()
		s.trimReaders(0) // the user can set a limit at any time
		return
	}
	select {
	case s.readers <- r:
	default:
		r.drop()
	}
	if s.closed.Load() {
		s.trimReaders(0) // Close may have been there before
	}
	if len(s.readers) > steadyReaders && s.isTrimPlanned.CompareAndSwap(false, true) {
		timer.AfterFunc(surplusTime, func() {
			s.isTrimPlanned.Store(false)
			s.trimReaders(steadyReaders)
		})
	}
}

func (s *Store) keepsReaders() bool {
	return s.ownsDB && !s.closed.Load() && s.db.Stats().MaxOpenConnections == 0
}

// makeRoomForReader raises a limit of one connection, which is common advice for SQLite, to two. The writer's
// connection alone would fill such a pool, so that no read could ever begin.
func (s *Store) makeRoomForReader() {
	if s.ownsDB && !s.readOnly && s.db.Stats().MaxOpenConnections == 1 {
		s.db.SetMaxOpenConns(2)
	}
}

// trimReaders gives idle readers back to the pool, until the store has at most keep of them.
func (s *Store) trimReaders(keep int) {
	for len(s.readers) > keep {
		select {
		case r := <-s.readers:
			r.drop()
		default:
			return
		}
	}
}

// Under a limit of its pool, the store keeps no reader, and so no prepared statement of one. But preparing its
// statements takes a read several times as long as running them. So such a read uses statements of database/sql, which
// the pool prepares once on each connection, and closes with it.

// poolStatements has the prepared statements of a store's own pool. It is safe for concurrent use.
type poolStatements struct {
	mu      sync.Mutex
	byQuery map[string]*sql.Stmt
}

func (p *poolStatements) find(query string) (stmt *sql.Stmt, hasRoom bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.byQuery[query], len(p.byQuery) < maxPrepared
}

// prepare adds a statement. That takes a connection of the pool, so the caller must hold none.
func (p *poolStatements) prepare(ctx context.Context, db *sql.DB, query string) {
	stmt, err := db.PrepareContext(ctx, query)
	if err != nil {
		return // the next read does without it, and tries again
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byQuery[query] != nil { // a concurrent read was faster
		_ = stmt.Close()
		return
	}
	p.byQuery[query] = stmt
}

// A pooledSession is a session that runs its queries with [poolStatements].
type pooledSession struct {
	txSession
	statements *poolStatements
	unprepared []string // the queries that had no statement
}

func (s *pooledSession) query(ctx context.Context, query string, args []any, row func([]driver.Value) error) error {
	stmt, hasRoom := s.statements.find(query)
	if stmt == nil {
		if hasRoom {
			s.unprepared = append(s.unprepared, query)
		}
		return s.txSession.query(ctx, query, args, row)
	}
	rows, err := s.tx.StmtContext(ctx, stmt).QueryContext(ctx, args...)
	if err != nil {
		return orContextError(ctx, err)
	}
	return scanRows(rows, row)
}

// readPooled is [Store.read] on a reader that goes back to the pool.
func (s *Store) readPooled(ctx context.Context, r *reader, f func(session) error) error {
	pooled := &pooledSession{statements: &s.statements}
	err := s.inReadTx(ctx, r, func(tx *sql.Tx) error {
		pooled.tx = tx
		return f(pooled)
	})
	for _, query := range pooled.unprepared {
		if s.db.Stats().Idle == 0 { // the caller has its result, and should not wait for a connection
			break
		}
		wait, cancel := context.WithTimeout(ctx, s.options.BusyTimeout)
		s.statements.prepare(wait, s.db, query)
		cancel()
	}
	return err
}

// inReadTx calls f in a read transaction of database/sql, and then releases the reader.
func (s *Store) inReadTx(ctx context.Context, r *reader, f func(*sql.Tx) error) error {
	endRead := s.writer.reads.begin()
	defer endRead()
	// If the caller's context ended the transaction, its rollback could still be under way when the read returns.
	tx, err := r.conn.BeginTx(context.WithoutCancel(ctx), &sql.TxOptions{ReadOnly: true})
	if err != nil {
		r.discard()
		return wrap(err, 0)
	}
	defer func() {
		if tx.Rollback() != nil {
			r.discard()
			return
		}
		s.release(r)
	}()
	return f(tx)
}
