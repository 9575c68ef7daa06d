package servers

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"
)

const debianFolder = "/usr/lib/postgresql/*/bin"

// postgresSettings keep everything turned on that durability needs.
var postgresSettings = []string{
	"-c", "max_connections=500", // several packages run their cases in parallel
	"-c", "fsync=on",
	"-c", "synchronous_commit=on",
	"-c", "full_page_writes=on",
}

func postgresServer(h host, port int) *server {
	return &server{
		address: fmt.Sprintf("postgres://postgres@%s/postgres?sslmode=disable", localAddress(port)),
		ready:   func(ctx context.Context) error { return pingPostgres(ctx, port) },
		host:    h,
	}
}

// startCluster starts a temporary cluster.
func startCluster(ctx context.Context) (*server, error) {
	bin, err := postgresFolder()
	if err != nil {
		return nil, err
	}
	return startClusterFrom(ctx, bin)
}

// condaPostgres is the package for a user who has neither root nor Docker.
const condaPostgres = "postgresql=18"

func startCondaPostgres(ctx context.Context) (*server, error) {
	works := func(home string) bool { return hasPostgres(filepath.Join(home, "bin")) }
	home, err := installOnce(condaPostgres, works, func(link string) error { return linkCondaPostgres(ctx, link) })
	if err != nil {
		return nil, err
	}
	return startClusterFrom(ctx, filepath.Join(home, "bin"))
}

// linkCondaPostgres installs the package in a folder that stays, because its programs contain that path. Only the link can be renamed.
func linkCondaPostgres(ctx context.Context, link string) error {
	cache, err := os.UserCacheDir()
	if err != nil {
		return err
	}
	folder, err := os.MkdirTemp(filepath.Join(cache, "countersign"), "postgres-")
	if err != nil {
		return err
	}
	home := filepath.Join(folder, "package")
	if err := createCondaEnvironment(ctx, condaPostgres, home); err != nil {
		return errors.Join(err, os.RemoveAll(folder))
	}
	return os.Symlink(home, link)
}

func startClusterFrom(ctx context.Context, bin string) (*server, error) {
	who, err := serverAccount() // Postgres refuses to run as root
	if err != nil {
		return nil, err
	}
	return retryPorts(func(port int) (*server, error) {
		return startClusterAt(ctx, bin, who, port, func(data string) error { return initCluster(ctx, bin, who, data) })
	})
}

// startClusterAt starts a server on the data directory that create makes.
func startClusterAt(ctx context.Context, bin string, who *account, port int, create func(data string) error) (*server, error) {
	folder, err := newFolder("postgres", who)
	if err != nil {
		return nil, err
	}
	data := filepath.Join(folder, "data")
	if err := create(data); err != nil {
		return nil, errors.Join(err, os.RemoveAll(folder))
	}
	return startServer(ctx, postgresServer(&process{
		folder:  folder,
		account: who,
		// SIGQUIT is an immediate shutdown. The data is deleted anyway, but shared
		// memory must be released.
		stop: syscall.SIGQUIT,
		command: append([]string{
			filepath.Join(bin, "postgres"), "-D", data,
			"-c", "listen_addresses=127.0.0.1", "-c", "port=" + strconv.Itoa(port),
			"-c", "unix_socket_directories=",
			"-c", "dynamic_shared_memory_type=mmap", // in the data directory, so that nothing is left after a kill
		}, postgresSettings...),
	}, port))
}

// initCluster creates a cluster that sorts text by language, not by bytes. A store
// that needs byte order must work there too. If the server has no ICU support, the
// cluster sorts by bytes.
func initCluster(ctx context.Context, bin string, who *account, data string) error {
	command := []string{filepath.Join(bin, "initdb"), "-D", data, "-U", "postgres", "--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync"}
	if _, err := runProgram(ctx, who, append(command, "--locale-provider=icu", "--icu-locale=en-US")...); err == nil || ctx.Err() != nil {
		return err
	}
	_, err := runProgram(ctx, who, command...)
	return err
}

// postgresFolder returns the directory of initdb and postgres: from PATH, or the newest
// version among Debian's packages.
func postgresFolder() (string, error) {
	if found, err := exec.LookPath("initdb"); err == nil {
		if found, err = filepath.EvalSymlinks(found); err == nil && hasPostgres(filepath.Dir(found)) {
			return filepath.Dir(found), nil
		}
	}
	folders, err := filepath.Glob(debianFolder)
	if err != nil {
		return "", err
	}
	newest, folder := -1, ""
	for _, f := range folders {
		version, err := strconv.Atoi(filepath.Base(filepath.Dir(f)))
		if err == nil && version > newest && hasPostgres(f) {
			newest, folder = version, f
		}
	}
	if folder == "" {
		return "", fmt.Errorf("initdb and postgres: %w", errAbsent)
	}
	return folder, nil
}

func hasPostgres(folder string) bool {
	for _, program := range []string{"initdb", "postgres"} {
		if _, err := exec.LookPath(filepath.Join(folder, program)); err != nil {
			return false
		}
	}
	return true
}

// pingPostgres opens a session as a client does, and returns nil when the server sends
// ReadyForQuery.
func pingPostgres(ctx context.Context, port int) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", localAddress(port))
	if err != nil {
		return err
	}
	defer c.Close() //nolint:errcheck // nothing was written that could be lost
	if deadline, ok := ctx.Deadline(); ok {
		if err := c.SetDeadline(deadline); err != nil {
			return err
		}
	}
	const protocol = 3 << 16
	parameters := "user\x00postgres\x00database\x00postgres\x00\x00"
	hello := binary.BigEndian.AppendUint32(nil, uint32(8+len(parameters)))
	hello = binary.BigEndian.AppendUint32(hello, protocol)
	if _, err := c.Write(append(hello, parameters...)); err != nil {
		return err
	}
	for {
		var head [5]byte // a message type, and the length including these four bytes
		if _, err := io.ReadFull(c, head[:]); err != nil {
			return err
		}
		body := make([]byte, min(max(binary.BigEndian.Uint32(head[1:]), 4)-4, 1<<16))
		if _, err := io.ReadFull(c, body); err != nil {
			return err
		}
		switch head[0] {
		case 'E':
			return fmt.Errorf("postgres: %q", body)
		case 'Z':
			_, err := c.Write([]byte{'X', 0, 0, 0, 4}) // Terminate
			return err
		}
	}
}
