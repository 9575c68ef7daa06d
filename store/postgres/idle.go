package postgres

import (
	"context"
	"strconv"
	"strings"
	"time"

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
//   - Claims and slow work choose their limits themselves: see contended.go.
//   - The transaction of a runner that holds a lease commits nothing after its context's deadline. So it gets the time
//     until then, unless the server has a limit of its own.
//   - Any other transaction of InTx gets no limit. Its locks may be all that keeps a second handler from running
//     alongside one that is still alive.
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

// setIdleLimit returns the call that sets the limit until the transaction ends. Its result is the new limit.
func setIdleLimit(milliseconds string) string {
	return "pg_catalog.set_config('" + idleSetting + "', " + milliseconds + "::text, true)"
}

// shortenIdleLimit is [setIdleLimit], except that it keeps a shorter limit of the server's.
func shortenIdleLimit(milliseconds string) string {
	const ofServer = "NULLIF(pg_catalog.date_part('epoch', " + showIdleLimit + "::interval) * 1000, 0)::bigint"
	return setIdleLimit("LEAST(" + milliseconds + "::text::bigint, " + ofServer + ")")
}

// formatTimeout returns a timeout as the parameter of a setting.
func formatTimeout(d time.Duration) string { return strconv.FormatInt(lockMilliseconds(d), 10) }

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

// restart notes that a round trip begins.
func (t *idleTimer) restart() {
	if t != nil {
		t.since = time.Now()
	}
}
