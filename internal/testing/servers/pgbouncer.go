package servers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/countersign/countersign/internal/testing/serverenv"
)

const pgBouncerVariable = "COUNTERSIGN_TEST_PGBOUNCER_DSN"

// pgBouncerConfig takes the ports of Postgres and of PgBouncer. Each database has its own pool, and
// tests create many databases, so idle connections to the server end soon.
const pgBouncerConfig = `[databases]
* = host=127.0.0.1 port=%s

[pgbouncer]
listen_addr = 127.0.0.1
listen_port = %d
unix_socket_dir =
auth_type = trust
auth_file = users.txt
admin_users = postgres
pool_mode = transaction
default_pool_size = 40
max_client_conn = 500
server_idle_timeout = 10
log_connections = 0
log_disconnections = 0
`

// withPgBouncer starts a PgBouncer in front of the Postgres of vars, and calls body with its
// variable added. If it can't, it says why and calls body anyway, unless COUNTERSIGN_TEST_REQUIRE
// lists pgbouncer.
func withPgBouncer(ctx context.Context, out io.Writer, vars []string, body func(vars []string) error) (err error) {
	if address := os.Getenv(pgBouncerVariable); address != "" {
		return body(append(vars, pgBouncerVariable+"="+address))
	}
	bouncer, err := startPgBouncer(ctx, valueOf(vars, postgresVariable))
	if err != nil {
		if serverenv.IsRequired("pgbouncer") {
			return fmt.Errorf("no PgBouncer: %w", err)
		}
		fmt.Fprintln(out, "testservers: no PgBouncer, so its tests are skipped:", err)
		return body(vars)
	}
	defer func() { err = errors.Join(err, bouncer.stop()) }()
	return body(append(vars, pgBouncerVariable+"="+bouncer.address))
}

func valueOf(vars []string, name string) string {
	for _, v := range vars {
		if value, found := strings.CutPrefix(v, name+"="); found {
			return value
		}
	}
	return ""
}

func startPgBouncer(ctx context.Context, postgresDSN string) (*server, error) {
	// Ours asks for no password, so it must not lead to a server of the user's.
	if os.Getenv(postgresVariable) != "" {
		return nil, fmt.Errorf("with your own Postgres, set %s too", pgBouncerVariable)
	}
	if postgresDSN == "" {
		return nil, errors.New("there is no Postgres")
	}
	postgres, err := url.Parse(postgresDSN)
	if err != nil {
		return nil, err
	}
	program, err := findPgBouncer(ctx)
	if err != nil {
		return nil, err
	}
	version, err := runProgram(ctx, nil, program, "--version")
	if err != nil {
		return nil, err
	}
	return retryPorts(func(port int) (*server, error) {
		config := fmt.Sprintf(pgBouncerConfig, postgres.Port(), port)
		if tracksPreparedStatements(version) {
			config += "max_prepared_statements = 200\n"
		}
		return startPgBouncerAt(ctx, program, port, config)
	})
}

// findPgBouncer returns the path of the program. It installs Debian's package if necessary.
func findPgBouncer(ctx context.Context) (string, error) {
	const debianProgram = "/usr/sbin/pgbouncer" // only root has this folder in PATH
	for _, name := range []string{"pgbouncer", debianProgram} {
		if program, err := exec.LookPath(name); err == nil {
			return program, nil
		}
	}
	if err := installDebianPackage(ctx, "pgbouncer"); err != nil {
		return "", fmt.Errorf("pgbouncer is not in PATH; installing it: %w", err)
	}
	return debianProgram, nil
}

// tracksPreparedStatements reads the output of pgbouncer --version. Before 1.21, the setting is an error.
func tracksPreparedStatements(version string) bool {
	var major, minor int
	_, err := fmt.Sscanf(version, "PgBouncer %d.%d", &major, &minor)
	return err == nil && (major > 1 || minor >= 21)
}

func startPgBouncerAt(ctx context.Context, program string, port int, config string) (*server, error) {
	who, err := serverAccount() // PgBouncer refuses to run as root
	if err != nil {
		return nil, err
	}
	folder, err := newFolder("pgbouncer", who)
	if err != nil {
		return nil, err
	}
	for name, text := range map[string]string{"pgbouncer.ini": config, "users.txt": `"postgres" ""` + "\n"} {
		file := filepath.Join(folder, name)
		err = errors.Join(err, os.WriteFile(file, []byte(text), 0o600))
		if who != nil {
			err = errors.Join(err, os.Chown(file, who.uid, who.gid))
		}
	}
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(folder))
	}
	p := &process{folder: folder, account: who, stop: syscall.SIGKILL, command: []string{program, "pgbouncer.ini"}}
	return startServer(ctx, postgresServer(p, port))
}
