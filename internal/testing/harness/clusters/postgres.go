package clusters

import (
	"context"
	"fmt"
	"net/url"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
)

// Postgres is a primary with a synchronous standby. The fields keep their nodes after a
// promotion.
type Postgres struct{ Primary, Standby PostgresNode }

// StartPostgres returns when commits wait for the standby.
func StartPostgres(t testing.TB) Postgres {
	t.Helper()
	var p Postgres
	p.Primary.Node = startNode(t, "postgres", nil)
	p.Primary.Set("wal_retrieve_retry_interval = '100ms'") // the standby copies it
	p.Primary.Set("wal_keep_size = '1GB'")                 // a standby that was cut off can catch up
	p.Standby.Node = startNode(t, "postgres", url.Values{"primary": {p.Primary.DSN()}})
	p.Primary.Set("synchronous_standby_names = '*'")
	p.awaitStandby()
	return p
}

// DSN names both nodes, and asks for the one that takes writes.
func (p Postgres) DSN() string {
	return postgresDSN(p.Primary.Host+","+p.Standby.Host) + "&target_session_attrs=read-write"
}

// Cut ends the replication. Commits on the primary wait until Reconnect.
func (p Postgres) Cut() {
	p.Standby.Set("primary_conninfo = ''")
	p.Primary.Await("pg_stat_replication", 0)
}

// Reconnect resumes the replication after Cut.
func (p Postgres) Reconnect() {
	p.Standby.Set("primary_conninfo = '" + p.Primary.DSN() + "'")
	p.awaitStandby()
}

// Promote returns when the standby takes writes. It leaves the old primary as it is.
func (p Postgres) Promote() {
	p.Standby.Exec("SELECT pg_promote(wait => false)")
	p.Standby.Await("pg_is_in_recovery() AS recovering WHERE recovering", 0)
}

func (p Postgres) awaitStandby() {
	p.Primary.Await("pg_stat_replication WHERE sync_state = 'sync' AND state = 'streaming'", 1)
}

// A PostgresNode is one Postgres server.
type PostgresNode struct{ Node }

// DSN names only this node.
func (n PostgresNode) DSN() string { return postgresDSN(n.Host) }

func postgresDSN(hosts string) string {
	return "postgres://postgres@" + hosts + "/postgres?sslmode=disable"
}

// Exec runs the statements on a new connection, each in its own transaction.
func (n PostgresNode) Exec(statements ...string) {
	n.t.Helper()
	n.withConnection(func(ctx context.Context, conn *pgx.Conn) {
		for _, statement := range statements {
			_, err := conn.Exec(ctx, statement)
			require.NoError(n.t, err, statement)
		}
	})
}

// Set changes a setting of the server, given as "name = value". Sessions get it shortly
// after Set returns.
func (n PostgresNode) Set(setting string) {
	n.t.Helper()
	n.Exec("ALTER SYSTEM SET "+setting, "SELECT pg_reload_conf()")
}

// Count returns the result of "SELECT count(*) FROM " + from.
func (n PostgresNode) Count(from string) (count int) {
	n.t.Helper()
	n.withConnection(func(ctx context.Context, conn *pgx.Conn) {
		require.NoError(n.t, conn.QueryRow(ctx, "SELECT count(*) FROM "+from).Scan(&count), from)
	})
	return count
}

// Await returns when Count(from) is want.
func (n PostgresNode) Await(from string, want int) {
	n.t.Helper()
	Await(n.t, fmt.Sprintf("%d rows in %s", want, from), func() bool { return n.Count(from) == want })
}

func (n PostgresNode) withConnection(use func(context.Context, *pgx.Conn)) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	conn, err := pgx.Connect(ctx, n.DSN())
	require.NoError(n.t, err)
	defer func() { _ = conn.Close(ctx) }()
	use(ctx, conn)
}
