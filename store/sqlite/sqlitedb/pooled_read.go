package sqlitedb

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"sync"
)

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
