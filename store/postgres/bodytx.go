package postgres

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/store"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// bodyTx is the [pgx.Tx] of a body. [Store.InTx] sends BEGIN and COMMIT itself, so the embedded transaction is one that pgx
// only believes it has begun. Methods that pgx adds to the interface are inherited from it.
type bodyTx struct {
	pgx.Tx          // is never ended, so that all bodies on the connection can use it
	ended  pgx.Tx   // answers everything with pgx.ErrTxClosed; it takes the calls that must not reach the server
	tx     *Tx      // of this run
	nested []pgx.Tx // at most one: see nest

	endings *handlertx.Endings // nil unless the body handles an HTTP request
}

// noTransactionOptions make pgx return a Tx without beginning a transaction on the server.
var noTransactionOptions = pgx.TxOptions{BeginQuery: "SELECT 1", CommitQuery: "SELECT 1"}

// newBodyTx makes the transaction of a connection, which costs round trips only the
// first time.
func newBodyTx(ctx context.Context, conn *pgx.Conn, t *Tx) (*bodyTx, error) {
	const key = "countersign"
	endings := handlertx.CallerOf(ctx).Endings
	kept := conn.PgConn().CustomData()
	if b, ok := kept[key].(*bodyTx); ok {
		return &bodyTx{Tx: b.Tx, ended: b.ended, tx: t, endings: endings}, nil
	}
	ctx, cancel := t.store.bounded(ctx)
	defer cancel()
	ended, err := conn.BeginTx(ctx, noTransactionOptions)
	if err != nil {
		return nil, err
	}
	if err := ended.Commit(ctx); err != nil {
		return nil, err
	}
	open, err := conn.BeginTx(ctx, noTransactionOptions)
	if err != nil {
		return nil, err
	}
	kept[key] = &bodyTx{Tx: open, ended: ended}
	return &bodyTx{Tx: open, ended: ended, tx: t, endings: endings}, nil
}

// nest returns a transaction of pgx's for savepoints and large objects, which keep it.
// It ends with the body.
func (b *bodyTx) nest(ctx context.Context) (pgx.Tx, error) {
	tx := b.unbuffered(ctx)
	if tx == b.ended {
		return tx, nil
	}
	if len(b.nested) > 0 { // it numbers the savepoints
		return b.nested[0], nil
	}
	tx, err := tx.Conn().BeginTx(ctx, noTransactionOptions)
	if err == nil {
		b.nested = append(b.nested, tx)
	}
	return tx, err
}

// end ends what the body may have kept, when the transaction is over.
func (b *bodyTx) end() {
	if len(b.nested) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	for _, tx := range b.nested {
		_ = tx.Commit(ctx) // it is closed in any case
	}
}

// guarded is flushed for a call that could end the transaction. It sets the guard first.
func (b *bodyTx) guarded(ctx context.Context) pgx.Tx {
	b.tx.mu.Lock()
	b.tx.needGuard()
	b.tx.mu.Unlock()
	return b.flushed(ctx)
}

// flushed sends the pending statements, and returns the transaction for one of the body's. After the body has
// returned, or after a failure that [Store.InTx] knows of, it returns the one that is ended.
func (b *bodyTx) flushed(ctx context.Context) pgx.Tx {
	t := b.tx
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.done || t.broken != nil || t.body.fuse.blown.Load() {
		return b.ended
	}
	if s, ok := t.s.(*bufferedSession); ok && len(s.pending) > 0 {
		if err := t.body.explain(s.run(ctx)); err != nil {
			_ = t.abort(ctx, err, time.Now())
			if conn := b.Tx.Conn(); conn.PgConn().TxStatus() == 'I' {
				// Whoever goes on through Conn would write outside of any transaction.
				_ = conn.Close(ctx)
			}
			return b.ended
		}
	}
	return b.Tx
}

// unbuffered is guarded for what the body can keep, and run statements on without this package. From
// now on, what requests write is sent at once, so that it stays in order with those
// statements: a savepoint that is rolled back takes it back, too.
func (b *bodyTx) unbuffered(ctx context.Context) pgx.Tx {
	tx := b.guarded(ctx)
	t := b.tx
	t.mu.Lock()
	defer t.mu.Unlock()
	if s, ok := t.s.(*bufferedSession); ok && tx != b.ended {
		t.s = s.session
		t.body.fuse.arm(tx.Conn())
	}
	return tx
}

var errOnlyInTxEnds = fmt.Errorf("postgres: InTx ends the transaction when its body returns: %w", store.ErrTxDone)

// Commit and Rollback do nothing: to roll back, return an error from the body. The handler of an HTTP
// request responds with an error instead, so package idempotency has to know what it has called.
func (b *bodyTx) Commit(context.Context) error {
	b.endings.NoteCommit()
	return errOnlyInTxEnds
}

func (b *bodyTx) Rollback(context.Context) error {
	b.endings.NoteRollback()
	return errOnlyInTxEnds
}

// refuse returns the error for a text that controls the transaction. COMMIT and ROLLBACK count as the methods do.
func (b *bodyTx) refuse(ctx context.Context, sql string) error {
	word, rest := nextToken(sql)
	if !isControl(word, rest) {
		return errOnlyInTxEnds
	}
	switch strings.ToUpper(word) {
	case "COMMIT", "END":
		return b.Commit(ctx)
	case "ROLLBACK", "ABORT":
		return b.Rollback(ctx)
	}
	return errOnlyInTxEnds
}

// Conn returns the connection, in the transaction.
func (b *bodyTx) Conn() *pgx.Conn { return b.unbuffered(context.Background()).Conn() }

func (b *bodyTx) Begin(ctx context.Context) (pgx.Tx, error) {
	tx, err := b.nest(ctx)
	if err != nil {
		return nil, err
	}
	return tx.Begin(ctx)
}

func (b *bodyTx) LargeObjects() pgx.LargeObjects {
	tx, err := b.nest(context.Background())
	if err != nil { // it has no result for an error, so the run must keep it
		b.tx.mu.Lock()
		defer b.tx.mu.Unlock()
		_ = b.tx.abort(context.Background(), err, time.Now())
		tx = b.ended
	}
	return tx.LargeObjects()
}

// isOption reports whether pgx takes an argument for itself.
func isOption(arg any) bool {
	switch arg.(type) {
	case pgx.QueryExecMode, pgx.QueryRewriter, pgx.QueryResultFormats, pgx.QueryResultFormatsByOID:
		return true
	}
	return false
}

// isPlain reports whether sql is sure to be one statement that neither ends the transaction nor sets a savepoint.
func isPlain(sql string, args []any) bool {
	return len(args) > 0 && !slices.ContainsFunc(args, isOption) && !strings.Contains(sql, ";") && !controlsTransaction(sql)
}

// isForbidden reports whether a body may not run sql. A single statement with parameters controls no
// transaction, but it can be the name of a prepared one, such as "start".
func isForbidden(sql string, args []any) bool {
	hasParameters := slices.ContainsFunc(args, func(arg any) bool { return !isOption(arg) })
	return (!hasParameters || strings.Contains(sql, ";")) && controlsTransaction(sql)
}

// guardedFor is guarded for a text that must not end the transaction.
func (b *bodyTx) guardedFor(ctx context.Context, sql string, args []any) pgx.Tx {
	if isForbidden(sql, args) {
		return b.ended
	}
	return b.guarded(ctx)
}

func (b *bodyTx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	if isPlain(sql, args) {
		return b.flushed(ctx).Exec(ctx, sql, args...)
	}
	if isForbidden(sql, args) {
		return pgconn.CommandTag{}, b.refuse(ctx, sql)
	}
	return b.guarded(ctx).Exec(ctx, sql, args...)
}

func (b *bodyTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	if isPlain(sql, args) {
		rows, err := b.flushed(ctx).Query(ctx, sql, args...)
		return &plainRows{Rows: rows, body: b, isClosed: err != nil}, err
	}
	return b.guardedFor(ctx, sql, args).Query(ctx, sql, args...)
}

func (b *bodyTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	if isPlain(sql, args) {
		return &plainRow{row: b.flushed(ctx).QueryRow(ctx, sql, args...), rows: plainRows{body: b}}
	}
	return b.guardedFor(ctx, sql, args).QueryRow(ctx, sql, args...)
}

func (b *bodyTx) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	if slices.ContainsFunc(batch.QueuedQueries, func(q *pgx.QueuedQuery) bool { return isForbidden(q.SQL, q.Arguments) }) {
		return b.ended.SendBatch(ctx, batch)
	}
	return b.guarded(ctx).SendBatch(ctx, batch)
}

func (b *bodyTx) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, source pgx.CopyFromSource) (int64, error) {
	return b.guarded(ctx).CopyFrom(ctx, table, columns, source)
}

func (b *bodyTx) Prepare(ctx context.Context, name, sql string) (*pgconn.StatementDescription, error) {
	return b.guardedFor(ctx, sql, nil).Prepare(ctx, name, sql)
}
