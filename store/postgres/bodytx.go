package postgres

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// # The pgx.Tx that a handler gets
//
// The callback of [Store.InTx], called the body, runs its own statements through a [bodyTx]. Before each one, the
// bodyTx sends the statements that the library has buffered, so that the server sees everything in the order of the
// calls.
//
// The bodyTx also keeps the body from ending the transaction. How much that takes depends on what the body does:
//
//  1. A plain statement has parameters and no semicolon, so it can't end the transaction. It needs nothing more: see
//     [isPlain].
//  2. Any other SQL text is refused if it has COMMIT, ROLLBACK or the like. In case that check misses something, the
//     [guard] is set first: a cursor that makes the server refuse a commit.
//  3. With the connection, a savepoint or large objects, the body can send statements that this package never sees.
//     From then on the library buffers no writes, and the [fuse] closes the connection if the body sends anything after
//     the transaction has ended.

// A bodyTx is the [pgx.Tx] on which the callback of [Store.InTx] runs its own statements. InTx sends BEGIN and COMMIT
// itself, so the embedded pgx.Tx has begun no transaction, and only forwards statements to the connection. It is
// embedded so that bodyTx inherits any method that pgx adds to the interface.
type bodyTx struct {
	// The embedded Tx forwards statements to the connection. It is never closed, so later InTx calls can reuse it.
	pgx.Tx
	ended  pgx.Tx   // fails each call with pgx.ErrTxClosed; for calls that must not reach the server
	tx     *Tx      // the Tx through which the library works in the same transaction
	nested []pgx.Tx // the pgx handle for savepoints and large objects, once the callback has needed one

	endings *handlertx.Endings // records calls of Commit and Rollback; nil unless InTx serves an HTTP request
}

// noTransactionOptions make pgx return a Tx without beginning a transaction on the server.
var noTransactionOptions = pgx.TxOptions{BeginQuery: "SELECT 1", CommitQuery: "SELECT 1"}

// newBodyTx returns the [pgx.Tx] on which InTx's callback runs its SQL on conn. The first call for a connection takes
// round trips, to create two helper pgx.Tx values: one forwards statements, and one rejects them. Later calls reuse
// both.
func newBodyTx(ctx context.Context, conn *pgx.Conn, t *Tx) (*bodyTx, error) {
	const key = "countersign"
	endings := handlertx.CallerOf(ctx).Endings
	kept := conn.PgConn().CustomData()
	if b, ok := kept[key].(*bodyTx); ok {
		return &bodyTx{Tx: b.Tx, ended: b.ended, tx: t, endings: endings}, nil
	}
	ctx, cancel := t.store.withAnswerLimit(ctx)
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

// flushed sends the library's buffered statements, and returns the pgx handle for the user's next statement. If InTx's
// callback has returned or the transaction has failed, it returns a handle that fails every call.
func (b *bodyTx) flushed(ctx context.Context) pgx.Tx {
	t := b.tx
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.done || t.broken != nil || t.body.fuse.blown.Load() {
		return b.ended
	}
	if s, ok := t.s.(*bufferedSession); ok && len(s.pending) > 0 {
		started := time.Now()
		if err := t.body.explain(s.run(ctx)); err != nil {
			_ = t.abort(ctx, err, started)
			if conn := b.Tx.Conn(); conn.PgConn().TxStatus() == 'I' {
				// BEGIN has failed or the transaction has ended. Close the connection, or a user who holds it would
				// write in autocommit mode.
				_ = conn.Close(ctx)
			}
			return b.ended
		}
	}
	return b.Tx
}

// guarded sends the library's buffered statements, and returns the pgx handle for the user's next statement. It first
// adds the guard, the statement that protects against a COMMIT by the user, if that is not set yet. Use it before any
// call that could end the transaction.
func (b *bodyTx) guarded(ctx context.Context) pgx.Tx {
	b.tx.mu.Lock()
	b.tx.needGuard()
	b.tx.mu.Unlock()
	return b.flushed(ctx)
}

// guardedFor returns the pgx handle on which to run the user's sql, after protecting the transaction against a COMMIT
// by the user. If sql would begin or end a transaction, it returns a handle that fails every call.
func (b *bodyTx) guardedFor(ctx context.Context, sql string, args []any) pgx.Tx {
	if isForbidden(sql, args) {
		return b.ended
	}
	return b.guarded(ctx)
}

var errOnlyInTxEnds = fmt.Errorf("postgres: InTx ends the transaction when its body returns: %w", store.ErrTxDone)

// Commit returns an error and commits nothing, because InTx commits when its callback returns. In an HTTP handler, it
// also tells the idempotency middleware that the handler asked to commit.
func (b *bodyTx) Commit(context.Context) error {
	b.endings.NoteCommit()
	return errOnlyInTxEnds
}

// Rollback returns an error and rolls nothing back: to roll back, return an error from InTx's callback. In an HTTP
// handler, it also tells the idempotency middleware, which rolls back if the response has an error status.
func (b *bodyTx) Rollback(context.Context) error {
	b.endings.NoteRollback()
	return errOnlyInTxEnds
}

// refuse returns the error for a user's SQL text that would begin or end a transaction. For a COMMIT or ROLLBACK it
// calls b.Commit or b.Rollback, so that the idempotency middleware learns what an HTTP handler has asked for.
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

// Conn returns the transaction's connection. The library can't see what is sent on it, so from then on it sends its own
// writes to the server at once, instead of buffering them until the next statement or the commit.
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
	// LargeObjects has no error result. So report err by failing the whole transaction.
	if err != nil {
		b.tx.mu.Lock()
		defer b.tx.mu.Unlock()
		_ = b.tx.abort(context.Background(), err, time.Now())
		tx = b.ended
	}
	return tx.LargeObjects()
}

// nest returns the pgx.Tx that serves the user's savepoints and large objects, and creates it on first use.
// [bodyTx.end] closes that pgx.Tx, so that they can't be used after the transaction. The embedded pgx.Tx would not do,
// because it is never closed.
func (b *bodyTx) nest(ctx context.Context) (pgx.Tx, error) {
	tx := b.unbuffered(ctx)
	if tx == b.ended {
		return tx, nil
	}
	// Reuse the first pgx.Tx. Each one numbers its savepoints from the start, so a second would repeat their names.
	if len(b.nested) > 0 {
		return b.nested[0], nil
	}
	tx, err := tx.Conn().BeginTx(ctx, noTransactionOptions)
	if err == nil {
		b.nested = append(b.nested, tx)
	}
	return tx, err
}

// unbuffered prepares for giving InTx's callback direct access to the connection, and returns the pgx.Tx for its SQL.
// From then on the library sends its writes at once, so that the callback's statements can't overtake them. The
// callback is also kept from committing, and from sending statements after the transaction has ended.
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

// end closes the pgx handle for savepoints and large objects, so that the user can't use those after the transaction is
// over.
func (b *bodyTx) end() {
	if len(b.nested) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	for _, tx := range b.nested {
		_ = tx.Commit(ctx) // pgx closes the handle even if this fails
	}
}

// plainRows wraps the rows of a user's query in InTx, so that the user can't commit through their Conn method. InTx
// blocks COMMIT only on demand, and a single query with parameters does not need that. If the user calls Conn,
// plainRows blocks COMMIT as soon as the rows are closed.
type plainRows struct {
	pgx.Rows
	body *bodyTx

	isClosed     bool
	hasGivenConn bool
}

// Conn implements [pgx.Rows]. It makes sure that the transaction is protected against a COMMIT by the user before the
// user can send anything on the connection.
func (r *plainRows) Conn() *pgx.Conn {
	r.hasGivenConn = true
	if r.isClosed {
		r.Close()
	}
	return r.Rows.Conn()
}

// Close closes the rows. If the user has taken the connection with Conn, Close also makes a COMMIT by the user fail,
// because only InTx may commit.
//
// pgx closes rows by itself after the last row or an error. So Next, Scan and Values call Close in those cases.
func (r *plainRows) Close() {
	r.Rows.Close()
	r.isClosed = true
	if r.hasGivenConn {
		r.hasGivenConn = false
		r.body.unbuffered(context.Background())
	}
}

// Next advances to the next row, as in [pgx.Rows]. If there is none, it calls r.Close.
func (r *plainRows) Next() bool {
	hasRow := r.Rows.Next()
	if !hasRow {
		r.Close()
	}
	return hasRow
}

// Values returns the current row's decoded values, as in [pgx.Rows]. If the rows have failed, it calls r.Close.
func (r *plainRows) Values() ([]any, error) {
	values, err := r.Rows.Values()
	r.closeIfFailed()
	return values, err
}

// Scan copies the current row's columns into dest, as in [pgx.Rows]. If the rows have failed, it calls r.Close.
func (r *plainRows) Scan(dest ...any) error {
	err := r.Rows.Scan(r.hideFrom(dest)...)
	r.closeIfFailed()
	return err
}

func (r *plainRows) closeIfFailed() {
	if r.Err() != nil {
		r.Close()
	}
}

// hideFrom returns the scan destinations dest, changed so that a user's [pgx.RowScanner] receives r instead of pgx's
// own rows. From pgx's rows, the scanner could take the connection unnoticed, and send COMMIT on it.
func (r *plainRows) hideFrom(dest []any) []any {
	if len(dest) != 1 {
		return dest
	}
	if scanner, ok := dest[0].(pgx.RowScanner); ok {
		return []any{plainScanner{scanner, r}}
	}
	return dest
}

// A plainScanner wraps a user's [pgx.RowScanner], and passes it [plainRows] in place of pgx's own rows, so that the
// library notices if the scanner takes the connection.
type plainScanner struct {
	scanner pgx.RowScanner
	rows    *plainRows
}

// ScanRow calls the user's scanner with the library's wrapper around rows, which notices if the scanner takes the
// connection. It implements [pgx.RowScanner].
func (s plainScanner) ScanRow(rows pgx.Rows) error {
	// Point the wrapper at pgx's rows. After QueryRow, this is the first time that pgx exposes them.
	s.rows.Rows = rows
	return s.scanner.ScanRow(s.rows)
}

// A plainRow wraps the result of QueryRow for a user's single parameterised statement. If a [pgx.RowScanner] takes the
// connection during Scan, plainRow protects the transaction against a COMMIT sent on that connection.
type plainRow struct {
	row  pgx.Row
	rows plainRows // the wrapper that a user's [pgx.RowScanner] scans from; empty unless Scan gets such a scanner
}

// Scan copies the query's first row into dest, as in [pgx.Row]. If dest is a [pgx.RowScanner] that takes the
// connection, Scan afterwards blocks any COMMIT on that connection.
func (r *plainRow) Scan(dest ...any) error {
	err := r.row.Scan(r.rows.hideFrom(dest)...)
	if r.rows.Rows != nil {
		r.rows.Close()
	}
	return err
}

// A guard is a pair of SQL statements that detects whether InTx's callback has committed or rolled back by itself. The
// statement set leaves a marker in the transaction, such as a cursor. The statement release runs just before InTx's
// COMMIT, and fails if the marker is gone.
type guard struct {
	set, release string
	// code is the SQLSTATE with which release fails if InTx's callback has committed or rolled back by itself.
	code string
}

// commitRefusal is the text in the server's error when InTx's callback tries to COMMIT. InTx provokes that error with a
// WITH HOLD cursor, which reads a nonexistent setting of this name at commit time.
const commitRefusal = "countersign: only InTx may commit this transaction"

var (
	// cursorGuard detects a COMMIT by InTx's callback, however it is sent, and turns it into a rollback. The server
	// runs the query of an open WITH HOLD cursor before it commits, and this cursor's query fails.
	cursorGuard = guard{
		set:     "DECLARE countersign_guard NO SCROLL CURSOR WITH HOLD FOR SELECT pg_catalog.current_setting('" + commitRefusal + "')",
		release: "CLOSE countersign_guard",
		code:    "34000",
	}

	// settingGuard detects a COMMIT by InTx's callback through a SET LOCAL value, but can't prevent the COMMIT. It is
	// for a callback that runs SET TRANSACTION. The server refuses that statement once a snapshot was taken, and SET
	// LOCAL takes none.
	settingGuard = guard{
		set:     "SET LOCAL countersign.guard = 1",
		release: "SELECT pg_catalog.current_setting('countersign.guard')::integer",
		code:    "22P02",
	}
)

// guardedAfterNeed is the number of InTx attempts that block a user's COMMIT from the start, after one callback has
// needed the block. The block is a WITH HOLD cursor whose query fails at commit time. Declaring it together with BEGIN
// can save a round trip.
//
// Otherwise the cursor is declared only on demand, because it is the most expensive statement of a small transaction:
// the server plans it each time. A callback never needs it if it only calls the library and runs single statements with
// parameters.
const guardedAfterNeed = 1000

// expectsGuardNeed reports whether a new InTx attempt should block a COMMIT by its callback from the start, instead of
// on demand. It is true for the next [guardedAfterNeed] calls after any callback has needed that block.
func (s *Store) expectsGuardNeed() bool {
	return s.guardsLeft.Load() > 0 && s.guardsLeft.Add(-1) >= 0
}

// needGuard makes sure that InTx's callback can't commit the transaction. It queues the SQL that makes such a COMMIT
// fail, unless that was done already. The store's next InTx attempts then send that SQL in advance, with BEGIN. The
// caller holds t.mu.
func (t *Tx) needGuard() {
	t.store.guardsLeft.Store(guardedAfterNeed)
	buffer, ok := t.s.(*bufferedSession)
	if !ok || !t.body.lacksGuard || t.done {
		return
	}
	t.body.lacksGuard = false
	// A failed transaction can't commit, so don't declare the cursor that blocks a user's COMMIT. If the user goes on
	// to begin a new transaction, InTx won't commit that one either: it first closes the cursor, which then fails.
	if buffer.conn.PgConn().TxStatus() != 'E' {
		buffer.pending = append(buffer.pending, &pgsql.Statement{Text: t.body.guard.set})
	}
}

// explain returns [errEndedByBody] if err shows that InTx's callback has committed or rolled back by itself. Otherwise
// it returns err. release is the statement that checks for this just before InTx's COMMIT.
func (g guard) explain(release *pgsql.Statement, err error) error {
	if e := serverError(err); e != nil && e.Code == g.code && !release.Done {
		return errEndedByBody
	}
	return err
}

// isRefusedCommit reports whether err is the error of a user's COMMIT that InTx's WITH HOLD cursor has made fail.
func isRefusedCommit(err error) bool {
	e := serverError(err)
	return e != nil && strings.Contains(e.Message, commitRefusal)
}

// isLateSetTransaction reports whether the server has refused SET TRANSACTION because the transaction had run a query
// already.
func isLateSetTransaction(err error) bool {
	e := serverError(err)
	return e != nil && e.Code == activeTransaction && e.Routine != "PreventInTransactionBlock"
}

// A fuse stops a connection from sending once InTx's transaction has ended. Otherwise a callback that uses the
// connection directly could go on writing in autocommit mode.
//
// The fuse learns of the transaction's end from pgx's protocol trace, the only hook that pgx offers on an open
// connection. Tracing is slow, because it formats each parameter and row as text. It can't be paused either, because
// nothing would resume it before the next statement. So on database/sql the fuse does not trace: the [statementHook]
// sees all statements anyway, and sets blown itself.
type fuse struct {
	frontend *pgproto3.Frontend // the connection's protocol layer while it is traced; otherwise nil
	socket   net.Conn
	blown    atomic.Bool // the transaction has ended while InTx's callback was running

	// These flags stop the commit if a user's ROLLBACK TO SAVEPOINT may have undone the wrong library writes.
	// hasHeldWrites is set when a library write has to be buffered, so that the user's statements can overtake it.
	// hasLostOrder is set when a ROLLBACK follows such a write.
	hasHeldWrites, hasLostOrder atomic.Bool
}

// arm starts reading the connection's protocol trace, to notice when its transaction ends.
func (f *fuse) arm(conn *pgx.Conn) {
	f.socket = conn.PgConn().Conn()
	f.frontend = conn.PgConn().Frontend()
	f.frontend.Trace(f, pgproto3.TracerOptions{SuppressTimestamps: true})
}

// Write receives pgx's trace, one line for each protocol message. It sets f.blown when the server reports that no
// transaction is open, and closes the socket if anything is sent after that.
func (f *fuse) Write(line []byte) (int, error) {
	switch {
	case bytes.HasPrefix(line, []byte("B\tReadyForQuery\t")) && bytes.HasSuffix(line, []byte("I\n")):
		f.blown.Store(true)
		// Make all further writes to the socket fail. That also stops batches, which pgx can send without tracing them.
		_ = f.socket.SetWriteDeadline(time.Unix(1, 0))
	case f.blown.Load() && bytes.HasPrefix(line, []byte("F\t")): // the client is about to send a protocol message
		_ = f.socket.Close()
	case f.hasHeldWrites.Load() && bytes.HasPrefix(line, []byte("B\tCommandComplete\t")) && bytes.Contains(line, []byte("ROLLBACK")):
		f.hasLostOrder.Store(true)
	}
	return len(line), nil
}

// disarm stops the protocol trace, and lets the connection send again. A connection that the fuse has closed stays
// closed.
func (f *fuse) disarm(conn *pgx.Conn) {
	// Do nothing if tracing is off. Nor touch a closed connection, whose trace pgx may still use in the background.
	if f.frontend == nil || conn.IsClosed() {
		return
	}
	f.frontend.Untrace()
	f.frontend = nil
	if f.blown.Load() {
		_ = f.socket.SetWriteDeadline(time.Time{})
	}
}

// isPlain reports whether sql is sure to be one statement that neither ends the transaction nor sets a savepoint.
func isPlain(sql string, args []any) bool {
	return len(args) > 0 && !slices.ContainsFunc(args, isOption) && !strings.Contains(sql, ";") && !controlsTransaction(sql)
}

// isForbidden reports whether sql begins or ends a transaction, which InTx's callback must not do. A single statement
// with parameters can do neither, so it is never forbidden. That allows calls of a prepared statement with a name like
// "start".
func isForbidden(sql string, args []any) bool {
	hasParameters := slices.ContainsFunc(args, func(arg any) bool { return !isOption(arg) })
	return (!hasParameters || strings.Contains(sql, ";")) && controlsTransaction(sql)
}

// isOption reports whether a query's argument is an option for pgx, and not the value of a parameter.
func isOption(arg any) bool {
	switch arg.(type) {
	case pgx.QueryExecMode, pgx.QueryRewriter, pgx.QueryResultFormats, pgx.QueryResultFormatsByOID:
		return true
	}
	return false
}

// controlsTransaction reports whether one of the statements in sql begins or ends a transaction.
func controlsTransaction(sql string) bool {
	inFunction := false // inside a function body, BEGIN ATOMIC … END, whose END is not a commit
	for sql != "" {
		token, rest := nextToken(sql)
		if inFunction && strings.EqualFold(token, "END") {
			inFunction = false
		} else if isControl(token, rest) {
			return true
		}
		if !strings.Contains(strings.TrimRight(sql, "; \t\r\n"), ";") {
			return false
		}
		for token != ";" && token != "" {
			inFunction = inFunction || strings.EqualFold(token, "ATOMIC")
			token, rest = nextToken(rest)
		}
		sql = rest
	}
	return false
}

// isControl reports whether the statement with the first token word and the remainder rest begins or ends a
// transaction. ROLLBACK TO a savepoint does neither.
func isControl(word, rest string) bool {
	switch strings.ToUpper(word) {
	case "BEGIN", "START", "COMMIT", "END", "ABORT":
		return true
	case "PREPARE":
		word, _ = nextToken(rest)
		return strings.EqualFold(word, "TRANSACTION")
	case "ROLLBACK":
		word, rest = nextToken(rest)
		if strings.EqualFold(word, "WORK") || strings.EqualFold(word, "TRANSACTION") {
			word, _ = nextToken(rest)
		}
		return !strings.EqualFold(word, "TO")
	}
	return false
}

var (
	// sqlToken matches a comment, a quoted text, the start of a nested comment or dollar quote, a word, or a semicolon.
	sqlToken    = regexp.MustCompile(`(?s)--[^\n]*|/\*|[eE]'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|\$(?:[\pL_][\pL\w]*)?\$|[\pL_][\pL\w$]*|;`)
	commentMark = regexp.MustCompile(`/\*|\*/`)
)

// nextToken returns the first word, quoted text or semicolon of sql, or "" at its end.
func nextToken(sql string) (token, rest string) {
	for {
		at := sqlToken.FindStringIndex(sql)
		if at == nil {
			return "", ""
		}
		token = sql[at[0]:at[1]]
		sql = sql[at[1]:]
		switch token[0] {
		case '-':
		case '/':
			sql = skipComment(sql)
		case '$':
			_, sql, _ = strings.Cut(sql, token)
		default:
			return token, sql
		}
	}
}

// skipComment returns the text after the end of a block comment, which can be nested. sql begins just after the
// comment's "/*".
func skipComment(sql string) string {
	for depth := 1; depth > 0; {
		at := commentMark.FindStringIndex(sql)
		switch {
		case at == nil:
			return ""
		case sql[at[0]] == '/':
			depth++
		default:
			depth--
		}
		sql = sql[at[1]:]
	}
	return sql
}
