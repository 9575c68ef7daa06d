package postgres_test

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"sync"
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
)

// The settings of a PgBouncer.
const (
	bySession     = "pool_mode = session"
	byTransaction = "pool_mode = transaction"
	byRoundRobin  = byTransaction + "\nserver_round_robin = 1"
	withTracking  = byTransaction + "\nmax_prepared_statements = 200"
)

// poolerSocket is the name of a pooler's socket in its folder.
const poolerSocket = ".s.PGSQL.6432"

// ownPooler starts a PgBouncer for one test, and returns a connection string that names no mode of pgx. The shared PgBouncer has
// one mode and knows one role. This one logs in as dsn does, and listens in a private folder.
func ownPooler(t *testing.T, dsn, settings string) string {
	t.Helper()
	program, canTrack := findPgBouncer(t)
	switch {
	case settings == withTracking && !canTrack:
		t.Skip("PgBouncer keeps prepared statements only since version 1.21")
	case settings != withTracking && canTrack:
		settings += "\nmax_prepared_statements = 0"
	}
	server, err := pgx.ParseConfig(dsn)
	require.NoError(t, err)
	login := fmt.Sprintf("host=%s port=%d user=%s", server.Host, server.Port, server.User)
	if server.Password != "" {
		login += " password='" + server.Password + "'"
	}
	folder := socketFolder(t)
	file := filepath.Join(folder, "pgbouncer.ini")
	config := fmt.Sprintf("[databases]\n%s = %s\n[pgbouncer]\nunix_socket_dir = %s\nauth_type = any\n%s\n", server.Database, login, folder, settings)
	require.NoError(t, os.WriteFile(file, []byte(config), 0o600))
	args := []string{"--quiet", file}
	if os.Geteuid() == 0 { // PgBouncer refuses to run as root
		giveToNobody(t, folder, file)
		args = append(args, "--user=nobody")
	}
	process := exec.CommandContext(t.Context(), program, args...)
	require.NoError(t, process.Start())
	t.Cleanup(func() { _ = process.Wait() }) // the end of the context has killed it
	backendtest.Await(t, "PgBouncer to listen", func() bool {
		conn, err := (&net.Dialer{}).DialContext(t.Context(), "unix", filepath.Join(folder, poolerSocket))
		return err == nil && conn.Close() == nil
	})
	return poolerDSN(folder, server)
}

func poolerDSN(folder string, server *pgx.ConnConfig) string {
	return fmt.Sprintf("host=%s port=6432 user=%s dbname=%s", folder, server.User, server.Database)
}

func findPgBouncer(t *testing.T) (program string, canTrack bool) {
	t.Helper()
	serverenv.PgBouncer.Address(t) // skips or fails like the other tests of PgBouncer
	program, err := exec.LookPath("pgbouncer")
	if err != nil {
		program, err = exec.LookPath("/usr/sbin/pgbouncer") // only root has Debian's folder in PATH
	}
	if err != nil {
		t.Skip("the program pgbouncer is not in PATH")
	}
	version, err := exec.CommandContext(t.Context(), program, "--version").Output()
	require.NoError(t, err)
	var major, minor int
	_, err = fmt.Sscanf(string(version), "PgBouncer %d.%d", &major, &minor)
	require.NoError(t, err)
	return program, major > 1 || minor >= 21
}

// socketFolder has a shorter path than t.TempDir, because that of a socket is limited to about 100 bytes.
func socketFolder(t *testing.T) string {
	t.Helper()
	folder, err := os.MkdirTemp("", "pooler")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(folder) })
	return folder
}

func giveToNobody(t *testing.T, paths ...string) {
	t.Helper()
	nobody, err := user.Lookup("nobody")
	require.NoError(t, err)
	uid, err := strconv.Atoi(nobody.Uid)
	require.NoError(t, err)
	for _, path := range paths {
		require.NoError(t, os.Chown(path, uid, -1))
	}
}

// ownServer calls serve for each connection, with its number, and returns the folder of its socket.
func ownServer(t *testing.T, serve func(n int, client net.Conn)) (folder string) {
	t.Helper()
	folder = socketFolder(t)
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "unix", filepath.Join(folder, poolerSocket))
	require.NoError(t, err)
	var serving sync.WaitGroup
	t.Cleanup(func() {
		_ = listener.Close()
		serving.Wait()
	})
	serving.Go(func() {
		for n := 0; ; n++ {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			serving.Go(func() {
				defer func() { _ = client.Close() }()
				serve(n, client)
			})
		}
	})
	return folder
}

// twoPoolers is like ownPooler, but connections go to two poolers in turn.
func twoPoolers(t *testing.T, dsn, settings string) string {
	t.Helper()
	var poolers [2]*pgx.ConnConfig
	for i := range poolers {
		config, err := pgx.ParseConfig(ownPooler(t, dsn, settings))
		require.NoError(t, err)
		poolers[i] = config
	}
	folder := ownServer(t, func(n int, client net.Conn) {
		pooler, err := (&net.Dialer{}).DialContext(t.Context(), "unix", filepath.Join(poolers[n%2].Host, poolerSocket))
		if err != nil {
			return
		}
		go func() {
			_, _ = io.Copy(pooler, client)
			_ = pooler.Close()
		}()
		_, _ = io.Copy(client, pooler)
	})
	return poolerDSN(folder, poolers[0])
}
