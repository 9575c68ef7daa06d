package connections

import (
	"context"
	"crypto/rand"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/backend/pgconfig"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// LISTEN and prepared statements belong to a session of the server. A pooler in transaction mode lends a session for one transaction
// only. A pooler in session mode, or a plain proxy, leaves it to one client. None of them tells its mode, so the store finds it out:
//
//  1. [IsDirect]: the server's process id is the one in the greeting. Then nothing is in between, and that is the usual end.
//  2. [sharesSessions]: a connection changes its session, or two meet in one. That proves transaction mode, and leaves nothing behind.
//  3. [hearsOthers]: a notification reaches a connection that is idle. That proves that it keeps its session. Step 2 can't, because
//     two connections can lead to two poolers that have one session each.
//
// All of them use the simple protocol, which works in every mode.

// hearOnOpen is how long Open waits in step 3. After a wrong "no", the server only plans more often.
const hearOnOpen = 3 * time.Second

// LosesStatements reports false if it can't find out, as when the pooler has no second connection.
func LosesStatements(ctx context.Context, pool *pgxpool.Pool, isDoubtEnough bool) bool {
	ctx, cancel := context.WithTimeout(ctx, pgconfig.ConnectTimeout)
	defer cancel()
	conn, err := connectOutsidePool(ctx, pool)
	if err != nil {
		return false
	}
	defer closeWithTimeout(conn)
	tracks, err := tracksStatements(ctx, conn)
	if tracks || err != nil {
		return false
	}
	shares, err := sharesSessions(ctx, conn, pool)
	if shares || err != nil || !isDoubtEnough {
		return shares
	}
	hears, err := hearsOthers(ctx, conn, pool, hearOnOpen)
	return !hears && err == nil
}

// canListen reports whether notifications reach the connection, which must be from [connectOutsidePool].
func canListen(ctx context.Context, conn *pgx.Conn, pool *pgxpool.Pool) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*pgconfig.ConnectTimeout)
	defer cancel()
	direct, err := IsDirect(ctx, conn)
	if direct || err != nil {
		return direct, err
	}
	shares, err := sharesSessions(ctx, conn, pool)
	if shares || err != nil {
		return false, err
	}
	return hearsOthers(ctx, conn, pool, pgconfig.ConnectTimeout)
}

// IsDirect reports whether no pooler is between a connection and its server.
func IsDirect(ctx context.Context, conn *pgx.Conn) (bool, error) {
	pid, err := serverProcess(ctx, conn)
	return pid == strconv.FormatUint(uint64(conn.PgConn().PID()), 10), err
}

// serverProcess returns the id of the process that serves a connection now. It changes a setting, as all of the store's transactions
// do, so that a proxy that pins sessions for that treats this connection like the others.
func serverProcess(ctx context.Context, conn *pgx.Conn) (string, error) {
	return queryText(ctx, conn, "SELECT pg_catalog.pg_backend_pid(), pg_catalog.set_config('lock_timeout', '0', true)")
}

// sharingRounds is how often [sharesSessions] tries. Other clients can take a session in between, and so hide that it is shared.
const sharingRounds = 5

// sharesSessions asks conn twice, which shows a pooler that takes its sessions in turn. Then it asks a connection of the pool, which
// shows one that prefers the session that was used last.
func sharesSessions(ctx context.Context, conn *pgx.Conn, pool *pgxpool.Pool) (bool, error) {
	other, err := pool.Acquire(ctx)
	if err != nil {
		return false, err
	}
	defer other.Release()
	own, err := serverProcess(ctx, conn)
	if err != nil {
		return false, err
	}
	for _, asked := range slices.Repeat([]*pgx.Conn{conn, other.Conn()}, sharingRounds) {
		pid, err := serverProcess(ctx, asked)
		if err != nil {
			return false, err
		}
		if (pid == own) != (asked == conn) {
			return true, nil
		}
	}
	return false, nil
}

// hearsOthers uses a channel of its own. So if UNLISTEN reaches another session than LISTEN, nobody gets notifications because of it.
func hearsOthers(ctx context.Context, conn *pgx.Conn, pool *pgxpool.Pool, limit time.Duration) (bool, error) {
	name := probeName()
	if _, err := conn.Exec(ctx, "LISTEN "+name); err != nil {
		return false, err
	}
	defer func() { _, _ = conn.Exec(ctx, "UNLISTEN "+name) }() // a broken connection shows at its next use
	if _, err := pool.Exec(ctx, "NOTIFY "+name); err != nil {
		return false, err
	}
	wait, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		notification, err := conn.WaitForNotification(wait)
		switch {
		case notification != nil && notification.Channel == name:
			return true, nil
		case wait.Err() != nil:
			return false, ctx.Err()
		case err != nil:
			return false, err
		}
	}
}

// tracksStatements reports whether the pooler prepares its clients' statements on every session that needs them. Such a pooler gives
// them names of its own, because two clients can use the same one. The transaction keeps the probe in one session.
func tracksStatements(ctx context.Context, conn *pgx.Conn) (tracks bool, err error) {
	name := probeName()
	err = pgx.BeginFunc(ctx, conn, func(pgx.Tx) error {
		if _, err := conn.PgConn().Prepare(ctx, name, "SELECT 1", nil); err != nil {
			return err
		}
		found, err := queryText(ctx, conn, "SELECT count(*) FROM pg_catalog.pg_prepared_statements WHERE name = '"+name+"'")
		if err != nil {
			return err
		}
		tracks = found == "0"
		return conn.PgConn().Deallocate(ctx, name)
	})
	return tracks, err
}

func probeName() string { return "countersign_probe_" + strings.ToLower(rand.Text()) }

// queryText returns the first value of a query that has one row.
func queryText(ctx context.Context, conn *pgx.Conn, query string) (string, error) {
	results, err := conn.PgConn().Exec(ctx, query).ReadAll()
	if err != nil {
		return "", err
	}
	if len(results) == 0 || len(results[0].Rows) == 0 {
		return "", pgx.ErrNoRows
	}
	return string(results[0].Rows[0][0]), nil
}
