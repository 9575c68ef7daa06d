package postgres

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

// # Limits for idle transactions
//
// A process that freezes or vanishes keeps its locks until the server ends its session. So a transaction sets
// idle_in_transaction_session_timeout for itself, in the round trip of its BEGIN. The server can't tell a frozen
// process from a slow one, so each limit is one after which the loss of the session does no harm:
//
//   - The library's own transactions get [firstIdleLimit], or the server's limit if that is shorter. They can be
//     repeated. After a lost connection, the repetition gets answerTimeout, in case the process is only slow.
//   - A claim asks for its own limit. Slow work and large uploads get answerTimeout. These limits replace the server's.
//   - The transaction of a runner that holds a lease commits nothing after its context's deadline. So it gets the time
//     until then, or the server's limit if that is shorter.
//   - Any other transaction of InTx gets no limit. Its locks may be all that keeps a second handler from running
//     alongside one that is still alive.
//
// [idleNeeds.chooseLimit] applies these rules, and [ownTx.begin] and [Tx.newOpening] send its result to the server.
//
// The server says why it ends a session, but the client may never read that: with TLS or on a Unix socket, its next
// write fails first. If that write has a COMMIT, the outcome is unknown. [idleTimer.checkSession] prevents that.

const (
	// firstIdleLimit is below [DefaultBusyTimeout], so that a request which waits for a frozen process gets no error.
	// It is above the usual pauses of a network or of a throttled CPU.
	firstIdleLimit = 4 * time.Second

	// deadlineMargin lets a handler that obeys its deadline roll back, and so keep its connection.
	deadlineMargin = time.Second

	idleSetting   = "idle_in_transaction_session_timeout"
	showIdleLimit = "pg_catalog.current_setting('" + idleSetting + "')"
)

// idleNeeds are the facts that decide the idle limit of a transaction. An ordinary request has the zero value.
type idleNeeds struct {
	leasedUntil    time.Time     // the deadline of a runner that holds a lease
	isSlow         bool          // [ownTx.ExpectSlowWork] was called, or an earlier attempt has lost its connection
	isContended    bool          // [ownTx.LimitIdleTime] was called
	contendedLimit time.Duration // the argument of that call
	upload         time.Duration // the time that the transaction's large writes can need to reach the server
}

// chooseLimit returns the idle limit of a transaction, and whether a shorter limit of the server's takes its place.
func (n idleNeeds) chooseLimit() (limit time.Duration, obeysServer bool) {
	switch {
	case !n.leasedUntil.IsZero():
		return time.Until(n.leasedUntil.Add(deadlineMargin)), true
	case n.isContended:
		return min(n.contendedLimit+n.upload, answerTimeout), false
	case n.isSlow:
		return answerTimeout, false
	case n.upload > 0: // the link may be slower still, and the COMMIT that follows the upload is not repeated
		return answerTimeout, false
	}
	return min(firstIdleLimit, answerTimeout), true
}

// setIdleLimit returns the call that sets the limit until the transaction ends. Its result is the new limit.
func setIdleLimit(milliseconds string) string {
	return "pg_catalog.set_config('" + idleSetting + "', " + milliseconds + "::text, true)"
}

// shortenIdleLimit is [setIdleLimit], except that it keeps a shorter limit of the server's.
func shortenIdleLimit(milliseconds string) string {
	const ofServer = "NULLIF(pg_catalog.date_part('epoch', " + showIdleLimit + "::interval) * 1000, 0)::bigint"
	return setIdleLimit("LEAST(" + milliseconds + "::text::bigint, " + ofServer + ")")
}

// setTCPTimeout returns the call that sets tcp_user_timeout until the transaction ends. It does so only on Linux,
// because other servers would log each time that they can't.
func setTCPTimeout(parameter string) string {
	return "CASE WHEN pg_catalog.version() LIKE '%linux%' THEN pg_catalog.set_config('tcp_user_timeout', " + parameter + "::text, true) END"
}

// slowestUplink is 1 Mbit/s, in bytes.
const slowestUplink = 125_000

// allowUpload lengthens the idle limit by the time that the queued writes can need to reach the server, which counts a
// message that is still arriving as idle time. That takes a round trip, so small writes do without. Call it before the
// writes are sent.
func (o *ownTx) allowUpload(ctx context.Context) error {
	upload := time.Duration(o.unsentBytes) * time.Second / slowestUplink
	o.unsentBytes = 0
	if upload < o.idle.limit/2 || o.idle.limit == answerTimeout || o.failed != nil || o.conn.PgConn().TxStatus() == 'I' {
		return nil
	}
	o.needs.upload += upload
	o.idle.limit, _ = o.needs.chooseLimit()
	o.idle.restart()
	lengthen := &pgsql.Statement{Text: "SELECT " + setIdleLimit("$1"), Args: []any{formatTimeout(o.idle.limit)}}
	if o.needs.isContended {
		lengthen.Text += ", " + setTCPTimeout("$1")
	}
	o.failed = o.s.run(ctx, lengthen)
	return o.failed
}

// openWithoutSnapshot returns the settings of the opening for a body that begins with SET TRANSACTION. The opening of
// its first run has found out the server's idle limit.
func (run *bodyRun) openWithoutSnapshot() []*pgsql.Statement {
	settings := []*pgsql.Statement{lockTimeout(run.store.options.BusyTimeout)}
	if run.leasedUntil.IsZero() {
		return settings
	}
	// SET takes no parameter, and the driver prepares each new text. Whole seconds keep the number of texts small.
	limit := run.leasedIdleLimit().Round(time.Second)
	if run.serverIdleLimit != 0 && run.serverIdleLimit <= limit {
		return settings
	}
	return append(settings, &pgsql.Statement{Text: "SET LOCAL " + idleSetting + " = " + formatTimeout(limit)})
}

// leasedIdleLimit returns the idle limit of a runner's transaction. The caller keeps a shorter limit of the server's.
func (run *bodyRun) leasedIdleLimit() time.Duration {
	limit, _ := idleNeeds{leasedUntil: run.leasedUntil}.chooseLimit()
	return limit
}

var timeoutUnits = map[string]time.Duration{
	"ms": time.Millisecond, "s": time.Second, "min": time.Minute, "h": time.Hour, "d": 24 * time.Hour,
}

// parseTimeout reads a timeout as the server shows it, such as 1500ms or 2min. The result is 0 if there is no limit.
func parseTimeout(shown any) time.Duration {
	text, _ := shown.(string)
	unit := strings.TrimLeft(text, "0123456789")
	count, _ := strconv.Atoi(strings.TrimSuffix(text, unit))
	return time.Duration(count) * timeoutUnits[unit]
}

// An idleTimer is the client's estimate of the timer with which the server ends an idle transaction.
type idleTimer struct {
	limit time.Duration // 0 if there is none
	since time.Time     // the server's timer has not started earlier
}

// checkSession finds out whether the server has ended the session, if half of the limit may have passed. Only then
// does it take a round trip. Call it just before COMMIT is sent. A nil timer checks nothing.
func (t *idleTimer) checkSession(ctx context.Context, conn *pgx.Conn) error {
	if t == nil || t.limit == 0 || time.Since(t.since) < t.limit/2 || conn.PgConn().TxStatus() == 'I' {
		return nil
	}
	if err := conn.Ping(ctx); err != nil {
		return lostConnection(err)
	}
	return nil
}

// restart resets the estimate of the idle time. Call it when a round trip begins. It does nothing on a nil timer.
func (t *idleTimer) restart() {
	if t != nil {
		t.since = time.Now()
	}
}
