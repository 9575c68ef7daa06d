package pgconfig

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	readOnlySetting = "default_transaction_read_only"

	// forReadingKey marks a connection of [ConfigureReading] in its custom data.
	forReadingKey = "countersign/for reading"
)

// ConfigureReading prepares a pool for a command that must write nothing.
//
// Each session becomes read-only only after pgx has chosen its host. With a startup parameter, every host would look
// like a standby, and PgBouncer would refuse the connection.
func ConfigureReading(config *pgxpool.Config) {
	delete(config.ConnConfig.RuntimeParams, readOnlySetting)
	config.ConnConfig.AfterConnect = refuseWrites
}

// refuseWrites marks a connection, and makes its session read-only. A pooler's session gets no setting, because other
// clients will use it. The greeting of a pooler has a made-up process id, which is how the statement recognises one.
func refuseWrites(ctx context.Context, conn *pgconn.PgConn) error {
	conn.CustomData()[forReadingKey] = true
	const setUnlessPooled = "SELECT pg_catalog.set_config('%s', 'on', false) WHERE pg_catalog.pg_backend_pid() = %d"
	return conn.Exec(ctx, fmt.Sprintf(setUnlessPooled, readOnlySetting, conn.PID())).Close()
}

// IsForReading reports whether a connection belongs to a pool of [ConfigureReading]. Behind a pooler the server
// accepts its writes, so a store must ask this before it writes of its own accord.
func IsForReading(conn *pgconn.PgConn) bool { return conn.CustomData()[forReadingKey] != nil }
