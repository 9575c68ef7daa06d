package servers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
)

const (
	mysqlImage = "mysql:8.4"
	condaMySQL = "mysql-server=8.4"
)

// mysqlKind is the server of examples/mysql. Its address is a DSN of go-sql-driver/mysql, without a database.
var mysqlKind = kind{
	name: "mysql", variable: "COUNTERSIGN_TEST_MYSQL_DSN", control: "COUNTERSIGN_TEST_MYSQL_CONTROL",
	sources: []source{
		{name: "mysqld in PATH", start: startMySQL},
		{name: "a Docker engine that can run " + mysqlImage, start: startMySQLContainer, installs: true},
		{name: "micromamba, mamba or conda, to install " + condaMySQL + " from conda-forge", start: startCondaMySQL, installs: true},
	},
}

func mysqlServer(h host, port int) *server {
	return &server{
		address: "root@tcp(" + localAddress(port) + ")/",
		ready:   func(ctx context.Context) error { return pingMySQL(ctx, port) },
		host:    h,
	}
}

// pingMySQL reads the start of the server's greeting: the header of a packet, and the version of the protocol.
func pingMySQL(ctx context.Context, port int) error {
	const headerBytes, protocolVersion = 4, 10
	greeting, err := exchange(ctx, port, nil, headerBytes+1)
	if err != nil {
		return err
	}
	if greeting[headerBytes] != protocolVersion {
		return errors.New("the server refuses connections")
	}
	return nil
}

// startMySQL starts the mysqld in PATH.
func startMySQL(ctx context.Context) (*server, error) {
	program, err := exec.LookPath("mysqld")
	if err != nil {
		return nil, fmt.Errorf("mysqld: %w", errAbsent)
	}
	return startMySQLAt(ctx, program)
}

func startCondaMySQL(ctx context.Context) (*server, error) {
	program := func(home string) string { return filepath.Join(home, "bin", "mysqld") }
	home, err := installConda(ctx, condaMySQL, func(home string) []string { return []string{program(home), "--version"} })
	if err != nil {
		return nil, err
	}
	return startMySQLAt(ctx, program(home))
}

// startMySQLAt starts a server with MySQL's default settings, apart from its addresses and files.
func startMySQLAt(ctx context.Context, program string) (*server, error) {
	return retryPorts(func(port int) (*server, error) {
		folder, err := newFolder("mysql", nil)
		if err != nil {
			return nil, err
		}
		mysqld := []string{program, "--no-defaults", "--datadir=" + filepath.Join(folder, "data"), "--secure-file-priv=NULL"}
		if os.Geteuid() == 0 {
			mysqld = append(mysqld, "--user=root") // otherwise it refuses to run
		}
		if _, err := runProgram(ctx, nil, slices.Concat(mysqld, []string{"--initialize-insecure"})...); err != nil {
			return nil, errors.Join(err, os.RemoveAll(folder))
		}
		addresses := []string{"--bind-address=127.0.0.1", "--port=" + strconv.Itoa(port), "--socket=", "--loose-mysqlx=OFF"}
		return startServer(ctx, mysqlServer(&process{folder: folder, stop: syscall.SIGKILL, command: slices.Concat(mysqld, addresses)}, port))
	})
}

func startMySQLContainer(ctx context.Context) (*server, error) {
	if err := checkDocker(ctx); err != nil {
		return nil, err
	}
	return retryPorts(func(port int) (*server, error) {
		c := &container{arguments: []string{"--publish", localAddress(port) + ":3306", "--env", "MYSQL_ALLOW_EMPTY_PASSWORD=yes", mysqlImage}}
		return startServer(ctx, mysqlServer(c, port))
	})
}
