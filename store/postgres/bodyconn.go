package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// A bodyConn is the connection on which a body runs.
type bodyConn interface {
	// These say how the body has left the connection.
	txStatus() byte // as in the protocol: 'I' for none, 'T' for open, 'E' for failed
	isBusy() bool   // rows are still open
	isClosed() bool

	// watch is [Store.watchServer].
	watch(server func() serverID) (stop func() (wasBroken bool))
	// closeIfDemoted closes the connection if err says that its server is no longer the primary.
	closeIfDemoted(ctx context.Context, err error) bool
	// confirm is [Store.confirm].
	confirm(ctx context.Context, state sessionState) error
}

// pgxConn is a connection of pgx, in the store's pool or in a *sql.DB.
type pgxConn struct {
	store *Store
	conn  *pgx.Conn
}

func (c pgxConn) txStatus() byte { return c.conn.PgConn().TxStatus() }
func (c pgxConn) isBusy() bool   { return c.conn.PgConn().IsBusy() }
func (c pgxConn) isClosed() bool { return c.conn.IsClosed() }

func (c pgxConn) watch(server func() serverID) func() bool {
	return c.store.watchServer(c.conn, watchPeriod, server)
}

func (c pgxConn) closeIfDemoted(ctx context.Context, err error) bool {
	if !wasDemoted(c.conn, err) {
		return false
	}
	_ = c.conn.Close(ctx) // it may belong to a *sql.DB, which can't be reset
	return true
}

func (c pgxConn) confirm(ctx context.Context, state sessionState) error {
	return c.store.confirm(ctx, c.conn, state)
}
