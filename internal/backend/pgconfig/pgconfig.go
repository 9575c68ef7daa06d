// Package pgconfig configures connections to Postgres, for the store and for the commands. Both use it, so that a
// connection string leads them to the same server, and gives the same errors.
package pgconfig

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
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

// OpenAnyHost calls open with a configuration that finds the host of [ConfigureFailover]. If all hosts are read-only or
// too slow for that, it calls open again with config as it is, which takes the first host that answers.
//
// It is for commands, which an operator also needs while there is no primary, and far from the servers.
func OpenAnyHost[T any](config *pgxpool.Config, open func(*pgxpool.Config) (T, error)) (T, error) {
	if !hasSeveralHosts(config.ConnConfig) {
		return open(config)
	}
	failover := config.Copy()
	ConfigureFailover(failover)
	opened, err := open(failover)
	if errors.Is(err, readOnlyHostError{}) || errors.Is(err, context.DeadlineExceeded) || pgconn.Timeout(err) {
		return open(config)
	}
	return opened, err
}

func preferWritable(_ context.Context, conn *pgconn.PgConn) error {
	if IsReadOnly(conn) {
		return readOnlyHostError{}
	}
	return nil
}

// readOnlyHostError makes pgx try the other hosts. If none is better, pgx comes back once, and fails if the host is
// still read-only: in that last attempt, it overlooks only an error of its own type.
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

// fileProblems has the beginnings of pgx's errors about the files that a connection string names, and what each means.
// pgx has no types for these errors.
var fileProblems = []struct{ prefix, problem string }{
	{"unable to read CA file", "names a certificate file in sslrootcert that can't be read"},
	{"unable to add CA", "names a file in sslrootcert that has no certificate in PEM format"},
	{`both "sslcert" and "sslkey"`, "must name both sslcert and sslkey for a client certificate"},
	{"unable to read cert", "names a certificate file in sslcert that can't be read"},
	{"unable to load cert", "names a file in sslcert that has no certificate for the key in sslkey"},
	{"unable to read sslkey", "names a key file in sslkey that can't be read"},
	{"failed to decode sslkey", "names a file in sslkey that has no key in PEM format"},
	{"unable to find sslpassword", "names an encrypted key in sslkey, and has no sslpassword"},
	{"unable to decrypt key", "names a key in sslkey that sslpassword does not decrypt"},
	{"failed to read service file", "names a service, and the service file can't be read"},
	{"unable to find service", "names a service that the service file does not have"},
}

// FileProblem explains an error of pgxpool.ParseConfig that a file has caused, such as a missing certificate. The
// result continues a sentence that begins with "the connection string". It is "" for any other error.
//
// The result never has the file's path, because a typing mistake can move the password there, as in
// "sslrootcert= password=secret".
func FileProblem(err error) string {
	parseErr, ok := errors.AsType[*pgconn.ParseConfigError](err)
	if !ok || parseErr.Unwrap() == nil {
		return ""
	}
	cause := parseErr.Unwrap()
	for _, known := range fileProblems {
		if !strings.HasPrefix(cause.Error(), known.prefix) {
			continue
		}
		if pathErr, ok := errors.AsType[*fs.PathError](cause); ok {
			return known.problem + ": " + pathErr.Err.Error()
		}
		return known.problem
	}
	return ""
}
