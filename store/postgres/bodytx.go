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

// guarded is flushed for a call that could end the transaction. It sets the guard first.
func (b *bodyTx) guarded(ctx context.Context) pgx.Tx {
	b.tx.mu.Lock()
	b.tx.needGuard()
	b.tx.mu.Unlock()
	return b.flushed(ctx)
}

// guardedFor is guarded for a text that must not end the transaction.
func (b *bodyTx) guardedFor(ctx context.Context, sql string, args []any) pgx.Tx {
	if isForbidden(sql, args) {
		return b.ended
	}
	return b.guarded(ctx)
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

// plainRows are the rows of a body's statement that can't end the transaction: see [isPlain]. The body needs the guard only if it
// takes the connection from them. Nothing can be sent on that while the rows are open, so the guard is set when they are closed.
type plainRows struct {
	pgx.Rows
	body *bodyTx

	isClosed     bool
	hasGivenConn bool
}

// Conn implements [pgx.Rows].
func (r *plainRows) Conn() *pgx.Conn {
	r.hasGivenConn = true
	if r.isClosed {
		r.Close()
	}
	return r.Rows.Conn()
}

// Close implements [pgx.Rows]. pgx also closes rows at their end and after an error, so the other methods call it then.
func (r *plainRows) Close() {
	r.Rows.Close()
	r.isClosed = true
	if r.hasGivenConn {
		r.hasGivenConn = false
		r.body.unbuffered(context.Background())
	}
}

// Next implements [pgx.Rows].
func (r *plainRows) Next() bool {
	hasRow := r.Rows.Next()
	if !hasRow {
		r.Close()
	}
	return hasRow
}

// Values implements [pgx.Rows].
func (r *plainRows) Values() ([]any, error) {
	values, err := r.Rows.Values()
	r.closeIfFailed()
	return values, err
}

// Scan implements [pgx.Rows].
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

// hideFrom returns the destinations of a scan. pgx would hand its own rows to a [pgx.RowScanner], so that one gets r instead.
func (r *plainRows) hideFrom(dest []any) []any {
	if len(dest) != 1 {
		return dest
	}
	if scanner, ok := dest[0].(pgx.RowScanner); ok {
		return []any{plainScanner{scanner, r}}
	}
	return dest
}

type plainScanner struct {
	scanner pgx.RowScanner
	rows    *plainRows
}

// ScanRow implements [pgx.RowScanner].
func (s plainScanner) ScanRow(rows pgx.Rows) error {
	s.rows.Rows = rows // those of a single row were not known before
	return s.scanner.ScanRow(s.rows)
}

// A plainRow is [plainRows] for QueryRow.
type plainRow struct {
	row  pgx.Row
	rows plainRows // has rows only if a [pgx.RowScanner] has seen them
}

// Scan implements [pgx.Row].
func (r *plainRow) Scan(dest ...any) error {
	err := r.row.Scan(r.rows.hideFrom(dest)...)
	if r.rows.Rows != nil {
		r.rows.Close()
	}
	return err
}

// A guard is a pair of statements around a body. The second fails if the body has ended the transaction,
// even if it has begun another.
type guard struct {
	set, release string
	code         string // the SQLSTATE of that failure
}

const commitRefusal = "countersign: only InTx may commit this transaction"

var (
	// cursorGuard also turns a body's COMMIT into a rollback, however it is sent. The server runs the query
	// of an open WITH HOLD cursor before it commits, and this one fails.
	cursorGuard = guard{
		set:     "DECLARE countersign_guard NO SCROLL CURSOR WITH HOLD FOR SELECT pg_catalog.current_setting('" + commitRefusal + "')",
		release: "CLOSE countersign_guard",
		code:    "34000",
	}

	// settingGuard takes no snapshot. It is for a body that begins with SET TRANSACTION, which the
	// server refuses after the first snapshot.
	settingGuard = guard{
		set:     "SET LOCAL countersign.guard = 1",
		release: "SELECT pg_catalog.current_setting('countersign.guard')::integer",
		code:    "22P02",
	}
)

// The cursor is the most expensive statement of a small transaction, because the server plans it each time. A body of
// [Store.InTx] that only makes requests and passes plain statements to Exec, Query and QueryRow can't end its transaction, and needs
// none. All else that it does sets the guard first, which can take a round trip. So after such a body, the next
// ones begin with the guard.
const guardedAfterNeed = 1000

// expectsGuardNeed reports whether a new body should begin with the guard.
func (s *Store) expectsGuardNeed() bool {
	return s.guardsLeft.Load() > 0 && s.guardsLeft.Add(-1) >= 0
}

// needGuard makes the guard precede the body's next statement. The caller holds t.mu.
func (t *Tx) needGuard() {
	t.store.guardsLeft.Store(guardedAfterNeed)
	buffer, ok := t.s.(*bufferedSession)
	if !ok || !t.body.lacksGuard || t.done {
		return
	}
	t.body.lacksGuard = false
	if buffer.conn.PgConn().TxStatus() != 'E' { // a failed transaction can't commit, and the release still fails in a later one
		buffer.pending = append(buffer.pending, &pgsql.Statement{Text: t.body.guard.set})
	}
}

// explain returns errEndedByBody if err is the failure of release.
func (g guard) explain(release *pgsql.Statement, err error) error {
	if e := serverError(err); e != nil && e.Code == g.code && !release.Done {
		return errEndedByBody
	}
	return err
}

func isRefusedCommit(err error) bool {
	e := serverError(err)
	return e != nil && strings.Contains(e.Message, commitRefusal)
}

// isLateSetTransaction reports whether the server has refused SET TRANSACTION.
func isLateSetTransaction(err error) bool {
	e := serverError(err)
	return e != nil && e.Code == activeTransaction && e.Routine != "PreventInTransactionBlock"
}

// A fuse stops a connection from sending once its transaction has ended. It is for statements that do
// not pass through this package, which would run in autocommit then. The protocol trace is the only
// hook that pgx offers on an open connection. It formats each parameter and each row as text, and can't be paused for
// them, because nothing would resume it before the next statement. So a [statementHook] blows the fuse without arming
// it.
type fuse struct {
	frontend *pgproto3.Frontend // nil unless the fuse is armed
	socket   net.Conn
	blown    atomic.Bool

	// Writes that an eager [bufferedSession] has held back can be overtaken by the body's statements. So a later
	// rollback to a savepoint could undo the wrong ones, and the run must not commit.
	hasHeldWrites, hasLostOrder atomic.Bool
}

func (f *fuse) arm(conn *pgx.Conn) {
	f.socket = conn.PgConn().Conn()
	f.frontend = conn.PgConn().Frontend()
	f.frontend.Trace(f, pgproto3.TracerOptions{SuppressTimestamps: true})
}

// Write gets one line for each message of the protocol.
func (f *fuse) Write(line []byte) (int, error) {
	switch {
	case bytes.HasPrefix(line, []byte("B\tReadyForQuery\t")) && bytes.HasSuffix(line, []byte("I\n")):
		f.blown.Store(true)
		_ = f.socket.SetWriteDeadline(time.Unix(1, 0)) // for batches, which pgx can send without a trace
	case f.blown.Load() && bytes.HasPrefix(line, []byte("F\t")): // a message is about to be sent
		_ = f.socket.Close()
	case f.hasHeldWrites.Load() && bytes.HasPrefix(line, []byte("B\tCommandComplete\t")) && bytes.Contains(line, []byte("ROLLBACK")):
		f.hasLostOrder.Store(true)
	}
	return len(line), nil
}

// disarm makes the connection usable again, unless somebody has tried to send on it.
func (f *fuse) disarm(conn *pgx.Conn) {
	if f.frontend == nil || conn.IsClosed() { // pgx closes in the background, and still reads the hook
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

// isForbidden reports whether a body may not run sql. A single statement with parameters controls no
// transaction, but it can be the name of a prepared one, such as "start".
func isForbidden(sql string, args []any) bool {
	hasParameters := slices.ContainsFunc(args, func(arg any) bool { return !isOption(arg) })
	return (!hasParameters || strings.Contains(sql, ";")) && controlsTransaction(sql)
}

// isOption reports whether pgx takes an argument for itself.
func isOption(arg any) bool {
	switch arg.(type) {
	case pgx.QueryExecMode, pgx.QueryRewriter, pgx.QueryResultFormats, pgx.QueryResultFormatsByOID:
		return true
	}
	return false
}

// controlsTransaction reports whether one of the statements in sql begins or ends a transaction.
func controlsTransaction(sql string) bool {
	inFunction := false // BEGIN ATOMIC … END has semicolons inside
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

// isControl is controlsTransaction for the statement that begins with a word. ROLLBACK TO a savepoint is the body's.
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

// skipComment returns what follows the comment that sql is inside of.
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
