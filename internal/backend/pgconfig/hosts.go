package pgconfig

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// ConnectTimeout limits an attempt to connect.
const ConnectTimeout = 10 * time.Second

// NextHostTimeout limits a ping, and an attempt to connect if there are other hosts.
const NextHostTimeout = 2 * time.Second

func hasSeveralHosts(c *pgx.ConnConfig) bool {
	return slices.ContainsFunc(c.Fallbacks, func(f *pgconn.FallbackConfig) bool { return f.Host != c.Host || f.Port != c.Port })
}

// ConfigureFailover makes new connections pass over silent and read-only hosts. It keeps what the user has set.
func ConfigureFailover(config *pgxpool.Config) {
	c := config.ConnConfig
	if config.PingTimeout == 0 {
		config.PingTimeout = NextHostTimeout
	}
	switch {
	case c.ConnectTimeout != 0:
	case hasSeveralHosts(c):
		c.ConnectTimeout = NextHostTimeout
	default:
		c.ConnectTimeout = ConnectTimeout // the name can lead to another server next time
	}
	if hasSeveralHosts(c) && c.ValidateConnect == nil && !strings.Contains(c.ConnString(), "target_session_attrs") {
		c.ValidateConnect = preferWritable
	}
}

func preferWritable(_ context.Context, conn *pgconn.PgConn) error {
	if IsReadOnly(conn) {
		return readOnlyHostError{}
	}
	return nil
}

// readOnlyHostError makes pgx try the other hosts, and come back if none is better.
type readOnlyHostError struct{}

func (readOnlyHostError) Error() string { return "the server is read-only" }

// As passes for pgx's own error, which has no constructor.
func (readOnlyHostError) As(target any) bool {
	notPreferred, ok := target.(**pgconn.NotPreferredError)
	if ok {
		*notPreferred = &pgconn.NotPreferredError{}
	}
	return ok
}

// IsReadOnly needs no round trip: since version 14, the server reports these settings when they change.
func IsReadOnly(conn *pgconn.PgConn) bool {
	return conn.ParameterStatus("default_transaction_read_only") == "on" || conn.ParameterStatus("in_hot_standby") == "on"
}
