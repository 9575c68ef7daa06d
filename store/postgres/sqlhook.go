package postgres

import (
	"context"
	"sync/atomic"

	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/countersign/countersign/store/postgres/internal/unexported"
	"github.com/jackc/pgx/v5"
)

// A statementHook is the tracer of a connection while a body can use it through database/sql. pgx calls it before each Exec,
// Query and Prepare, when it has sent nothing of them yet. The driver makes no other call that runs a statement, and the library
// sends only batches. So these are the body's statements, apart from those that a tracer of the user's runs during such a batch.
//
// The hook also does the work of the [fuse], without its trace of the protocol, which would format all data of later statements.
type statementHook struct {
	run       *sqlRun
	isRemoved atomic.Bool // it admits everything: a connection that database/sql has given up keeps it, and can live on in a pool
	isSending atomic.Bool // the library is in a call of pgx, and holds the locks: see [hookedSession]
	isArmed   atomic.Bool // a statement that could end the transaction was admitted

	queries  tracerField[pgx.QueryTracer]
	prepares tracerField[pgx.PrepareTracer]
}

// A tracerField is a field of a connection, and the user's tracer that it had before. That can be nil.
type tracerField[T any] struct {
	at    *T
	users T
}

func (f *tracerField[T]) replace(hook T) { f.users, *f.at = *f.at, hook }
func (f *tracerField[T]) restore()       { *f.at = f.users }

// findTracers is a variable for the test of a release of pgx that lacks their fields.
var findTracers = unexported.Tracers

// installHook returns nil if pgx has changed its fields.
func installHook(run *sqlRun) *statementHook {
	h := &statementHook{run: run}
	h.queries.at, h.prepares.at = findTracers(run.buffer.conn)
	if h.queries.at == nil || h.prepares.at == nil {
		return nil
	}
	h.queries.replace(h)
	h.prepares.replace(h)
	run.buffer.session = hookedSession{run.buffer.session, h}
	return h
}

// A hookedSession tells the hook when the library sends its own statements. It holds the lock of database/sql then, so any statement
// that the hook sees is one of a tracer, in the same goroutine. That must not wait for the request that has called the tracer.
type hookedSession struct {
	session
	hook *statementHook
}

func (s hookedSession) run(ctx context.Context, statements ...*pgsql.Statement) error {
	s.hook.isSending.Store(true)
	defer s.hook.isSending.Store(false)
	return s.session.run(ctx, statements...)
}

func (h *statementHook) remove() {
	h.isRemoved.Store(true)
	h.run.locked(func() {
		h.queries.restore()
		h.prepares.restore()
	})
}

// TraceQueryStart implements [pgx.QueryTracer].
func (h *statementHook) TraceQueryStart(ctx context.Context, conn *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	args := data.Args
	if len(args) > 0 && isResultFormats(args[0]) {
		args = args[1:]
	}
	mayRun := h.admit(ctx, !isPlain(data.SQL, args))
	if h.queries.users != nil {
		ctx = h.queries.users.TraceQueryStart(ctx, conn, data)
	}
	return cancelUnless(ctx, mayRun)
}

// isResultFormats reports whether arg is the option that the driver adds to each query.
func isResultFormats(arg any) bool {
	_, ok := arg.(pgx.QueryResultFormatsByOID)
	return ok
}

// TraceQueryEnd implements [pgx.QueryTracer].
func (h *statementHook) TraceQueryEnd(ctx context.Context, conn *pgx.Conn, data pgx.TraceQueryEndData) {
	if h.isArmed.Load() && !h.isRemoved.Load() && conn.PgConn().TxStatus() == 'I' {
		h.run.t.body.fuse.blown.Store(true)
	}
	if h.queries.users != nil {
		h.queries.users.TraceQueryEnd(ctx, conn, data)
	}
}

// TracePrepareStart implements [pgx.PrepareTracer]. Preparing must follow BEGIN and the opening: it can wait for a lock, and
// a pooler could otherwise run it on another connection.
func (h *statementHook) TracePrepareStart(ctx context.Context, conn *pgx.Conn, data pgx.TracePrepareStartData) context.Context {
	mayRun := h.admit(ctx, false)
	if h.prepares.users != nil {
		ctx = h.prepares.users.TracePrepareStart(ctx, conn, data)
	}
	return cancelUnless(ctx, mayRun)
}

// TracePrepareEnd implements [pgx.PrepareTracer].
func (h *statementHook) TracePrepareEnd(ctx context.Context, conn *pgx.Conn, data pgx.TracePrepareEndData) {
	if h.prepares.users != nil {
		h.prepares.users.TracePrepareEnd(ctx, conn, data)
	}
}

// admit sends all that must precede a statement of the body's, and reports whether that may run. It may not after a failure
// of the library's statements, since BEGIN or the guard can be among those that were lost.
func (h *statementHook) admit(ctx context.Context, needsGuard bool) bool {
	if h.isRemoved.Load() || h.isSending.Load() {
		return true
	}
	t, conn := h.run.t, h.run.buffer.conn
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.done, t.broken != nil:
		return false
	case t.body.fuse.blown.Load():
		_ = conn.Close(ctx) // the statement would commit on its own
		return false
	case conn.PgConn().IsBusy(): // the statement fails without the hook
		return true
	}
	if needsGuard {
		t.needGuard()
	}
	h.run.flush(ctx)
	if needsGuard && t.broken == nil {
		h.isArmed.Store(true)
	}
	return t.broken == nil
}

// cancelUnless is how a tracer refuses a statement: pgx sends nothing for a context that has ended.
func cancelUnless(ctx context.Context, mayRun bool) context.Context {
	if mayRun {
		return ctx
	}
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	return ctx
}
