package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// Postgres commits locally, and then waits for the synchronous standby. If that wait is cancelled, or the
// server restarts, everybody sees a commit that the standby may lack. The WAL is replicated in
// order. So a later commit whose wait has ended well confirms all that was visible before it.

// A walWrite is a statement that makes a commit wait, which it does only if it has written WAL. An
// empty logical message needs no table, lock or privilege.
type walWrite string

const (
	noWAL       walWrite = ""
	writeWAL    walWrite = "SELECT pg_catalog.pg_logical_emit_message(true, 'countersign', ''::text)"
	completeWAL          = writeWAL + " WHERE pg_catalog.txid_current_if_assigned() IS NULL" // after writes, which may have found no row
)

func unconfirmed(reason string) error {
	return &unknownError{fmt.Errorf("postgres: %w: %s", runner.ErrUnconfirmed, reason)}
}

// commitOnStandby runs a script that commits the open transaction. It returns the tags of the script's
// statements if the standby has the commit. Any error but an [*unknownError] says that nothing
// was committed.
//
// The server reports a cancelled wait only with a warning. pgx passes warnings to a hook that can't be
// set on a user's pool, so this reads the server's messages itself.
func (s *Store) commitOnStandby(ctx context.Context, conn *pgx.Conn, server serverID, script string) (tags []string, err error) {
	defer s.watchServer(conn, time.Second, func() serverID { return server })()
	wire := conn.PgConn()
	wire.Frontend().Send(&pgproto3.Query{String: "SET LOCAL client_min_messages = warning; " + script})
	if err := wire.Frontend().Flush(); err != nil {
		abandon(wire)
		if pgconn.SafeToRetry(err) { // no byte was written, as to a Unix socket that the server has closed
			return nil, lostConnection(err)
		}
		return nil, unconfirmed(err.Error())
	}
	for {
		message, failed := wire.ReceiveMessage(ctx)
		if failed != nil {
			abandon(wire)
			if cause := cmp.Or(err, failed); idledOut(cause) && len(tags) == 0 {
				return nil, lostConnection(cause)
			}
			return nil, unconfirmed(failed.Error())
		}
		switch m := message.(type) {
		case *pgproto3.CommandComplete:
			tags = append(tags, string(m.CommandTag))
		case *pgproto3.NoticeResponse:
			if m.Routine == "SyncRepWaitForLSN" { // the text depends on the server's language
				err = unconfirmed(m.Message)
			}
		case *pgproto3.ErrorResponse:
			refused := pgconn.ErrorResponseToPgError(m)
			if err == nil && surelyNotCommitted(refused) && !slices.Contains(tags, "COMMIT") {
				err = refused
			} else {
				err = unconfirmed(m.Message)
			}
		case *pgproto3.ReadyForQuery:
			return tags, err
		}
	}
}

// abandon closes a connection whose commit may still wait. Without a cancel request its server process
// would stay until the standby is back, and such processes would use up max_connections.
func abandon(wire *pgconn.PgConn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if !wire.IsClosed() { // otherwise pgx sends the request
		_ = wire.CancelRequest(ctx)
		_ = wire.Close(ctx)
	}
}

// confirm returns nil when the standby has all that is visible on the server of state, and at once if
// there is no standby. Otherwise the error is an [*unknownError]. conn must be outside of a transaction.
func (s *Store) confirm(ctx context.Context, conn *pgx.Conn, state sessionState) error {
	if !state.hasStandby {
		return nil
	}
	return s.flushWAL(ctx, conn, state.server)
}

// flushWAL returns nil when all that is visible on a server is as durable as a commit. Otherwise the error is an [*unknownError].
func (s *Store) flushWAL(ctx context.Context, conn *pgx.Conn, server serverID) error {
	ctx, cancel := withGracePeriod(ctx)
	defer cancel()
	if _, err := conn.Exec(ctx, beginReadCommitted+"; SELECT "+flushAtCommit); err != nil {
		return unconfirmed(err.Error())
	}
	script := fmt.Sprintf("%s WHERE %s = %d; COMMIT", writeWAL, selectServerID, server)
	tags, err := s.commitOnStandby(ctx, conn, server, script)
	switch {
	case isUnknown(err):
		return err
	case err != nil:
		rollback(conn)
		return unconfirmed(err.Error())
	case !slices.Contains(tags, "SELECT 1"):
		return unconfirmed("the connection leads to another server now")
	}
	return nil
}

// confirmOnSideConn is confirm for a caller's transaction, whose connection is not ours to use after the commit.
func (s *Store) confirmOnSideConn(state sessionState) error {
	if !state.hasStandby {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), s.options.BusyTimeout)
	defer cancel()
	conn, err := s.shared.confirming.Acquire(ctx)
	if err != nil {
		return err
	}
	defer conn.Release()
	return s.confirm(ctx, conn.Conn(), state)
}

func isDurable(r *driver.Read) bool { return r.Durable }

func foundDurable(r *driver.Read) bool { return r.Durable && r.Found.Len() > 0 }

// confirmReads waits until the standby has the rows that durable queries have found.
func (s *Store) confirmReads(ctx context.Context, conn *pgx.Conn, state sessionState, reads []*driver.Read) error {
	if !state.hasStandby || !slices.ContainsFunc(reads, foundDurable) || skipsStandby(reads) {
		return nil
	}
	sum := sumResults(state.server, reads)
	if s.confirmed.has(sum) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.options.BusyTimeout)
	defer cancel()
	if err := s.confirm(ctx, conn, state); err != nil {
		return &store.UnavailableError{Reason: "what was read may not survive a failover", Err: errors.Unwrap(err)}
	}
	s.confirmed.add(sum)
	return nil
}

var resultSeed = maphash.MakeSeed()

func sumResults(server serverID, reads []*driver.Read) uint64 {
	var h maphash.Hash
	h.SetSeed(resultSeed)
	maphash.WriteComparable(&h, server)
	for _, r := range reads {
		if !r.Durable {
			continue
		}
		maphash.WriteComparable(&h, r.Query)
		for _, v := range slices.Concat(r.LookUps.Values, r.Found.Values) {
			if b, ok := v.([]byte); ok {
				v = maphash.Bytes(resultSeed, b)
			}
			maphash.WriteComparable(&h, v)
		}
	}
	return h.Sum64()
}

// confirmedResults has the hashes of results that the standby has confirmed, so that a poll that finds
// the same rows again writes no WAL.
type confirmedResults struct {
	mu   sync.Mutex
	sums map[uint64]bool
}

const maxConfirmedResults = 10_000

func (c *confirmedResults) has(sum uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sums[sum]
}

func (c *confirmedResults) add(sum uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sums == nil || len(c.sums) >= maxConfirmedResults {
		c.sums = map[uint64]bool{}
	}
	c.sums[sum] = true
}

// skipsStandby reports whether reads may return without the standby's confirmation, and tells their callers that they
// do.
func skipsStandby(reads []*driver.Read) bool {
	if slices.ContainsFunc(reads, func(r *driver.Read) bool { return foundDurable(r) && r.Unconfirmed == nil }) {
		return false
	}
	for _, r := range reads {
		if foundDurable(r) {
			r.Unconfirmed.Store(true)
		}
	}
	return true
}
