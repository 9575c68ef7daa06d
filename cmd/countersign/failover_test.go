package main

import (
	"fmt"
	"io"
	"net"
	"strconv"
	"testing"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/ops/command"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// startStandby returns the port of a proxy that makes each session of a server read-only, and calls it "standby".
func startStandby(t *testing.T, server *pgconn.Config) (port int) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	network, address := pgconn.NetworkAddress(server.Host, server.Port)
	serve := func(client net.Conn) {
		defer client.Close()
		first, _ := pgproto3.NewBackend(client, client).ReceiveStartupMessage()
		startup, ok := first.(*pgproto3.StartupMessage)
		if !ok {
			return
		}
		startup.Parameters["default_transaction_read_only"] = "on"
		startup.Parameters["application_name"] = "standby"
		to, err := net.Dial(network, address)
		if err != nil {
			return
		}
		greeting, _ := startup.Encode(nil)
		_, _ = to.Write(greeting)
		go func() {
			defer to.Close()
			_, _ = io.Copy(to, client)
		}()
		_, _ = io.Copy(client, to)
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go serve(client)
		}
	}()
	return listener.Addr().(*net.TCPAddr).Port
}

// withHosts returns a connection string for a server, with other hosts and ports.
func withHosts(server *pgconn.Config, hosts, ports string) string {
	const format = "host=%s port=%s user=%s password='%s' dbname=%s sslmode=disable connect_timeout=60 "
	return fmt.Sprintf(format, hosts, ports, server.User, server.Password, server.Database)
}

func configOf(t *testing.T, dsn string) *pgconn.Config {
	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(t, err)
	return &config.ConnConfig.Config
}

func TestCommandsFindTheSameServerAsOpen(t *testing.T) {
	dsn := serverenv.Postgres.Address(t)
	schema, _ := newSchema(t)
	succeed(t, "migrate", "-tables", schema, dsn)
	server := configOf(t, dsn)
	standby := startStandby(t, server)
	onlyPrimary := withHosts(server, server.Host, strconv.Itoa(int(server.Port)))
	onlyStandby := withHosts(server, "127.0.0.1", strconv.Itoa(standby))
	onlyStandbys := withHosts(server, "127.0.0.1,127.0.0.1", fmt.Sprint(standby, ",", startStandby(t, server)))
	standbyFirst := withHosts(server, "127.0.0.1,"+server.Host, fmt.Sprint(standby, ",", server.Port))
	primaryFirst := withHosts(server, server.Host+",127.0.0.1", fmt.Sprint(server.Port, ",", standby))

	for _, c := range []struct {
		dsn       string
		access    command.Access
		isStandby bool
	}{
		{standbyFirst, command.Read, false},
		{primaryFirst, command.Read, false},
		{standbyFirst, command.Write, false},
		{standbyFirst + "target_session_attrs=read-write", command.Read, false},
		{standbyFirst + "target_session_attrs=read-write", command.Write, false},
		{primaryFirst + "target_session_attrs=read-only", command.Read, true},
		{onlyPrimary + "target_session_attrs=read-only", command.Read, false},
		{onlyStandby, command.Read, true},
		{onlyStandbys, command.Read, true},
		{onlyStandbys, command.Write, true}, // for a dry run, or the console
	} {
		db, err := openForTest(t, c.dsn, schema, c.access)
		require.NoError(t, err, c.dsn)
		const query = "SELECT current_setting('application_name') = 'standby', current_setting('transaction_read_only')::bool"
		var isStandby, isReadOnly bool
		require.NoError(t, db.(storeWithPool).Pool().QueryRow(t.Context(), query).Scan(&isStandby, &isReadOnly))
		assert.Equal(t, c.isStandby, isStandby, c.dsn)
		assert.Equal(t, c.access == command.Read || c.isStandby, isReadOnly, c.dsn)
		require.NoError(t, db.Close())
	}
}

// Copies of a template would share an id that a command had given it.
func TestReadingLeavesNoIDAndNoSetting(t *testing.T) {
	for name, kind := range map[string]serverenv.Kind{"directly": serverenv.Postgres, "pooled": serverenv.PgBouncer} {
		t.Run(name, func(t *testing.T) {
			server := configOf(t, kind.Address(t))
			dsn := withHosts(server, server.Host, strconv.Itoa(int(server.Port))) + "target_session_attrs=read-write"
			schema, pool := newSchema(t)
			succeed(t, "migrate", "-tables", schema, dsn)
			// The string names no mode of pgx. Behind a pooler, the second status would meet the statements of the first.
			for _, name := range []string{"status", "status", "verify", "export"} {
				succeed(t, name, "-tables", schema, dsn)
			}
			var hasID bool
			require.NoError(t, pool.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM store WHERE name = 'id')").Scan(&hasID))
			assert.False(t, hasID)

			conn, err := pgx.Connect(t.Context(), dsn) // it refuses a read-only session
			require.NoError(t, err)
			assert.NoError(t, conn.Close(t.Context()))
		})
	}
}
