package servers

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
)

// nodePrograms are the directories of the programs that the nodes of clusters run. Nodes
// are never containers: they must reach each other at the addresses that tests use.
type nodePrograms struct {
	postgres string
	mongo    func() (string, error) // is called for the first node, because the drill of the brokers needs none
}

// findNodePrograms finds the programs, or installs them as for single servers.
func findNodePrograms(ctx context.Context) (nodePrograms, error) {
	if _, err := postgresFolder(); errors.Is(err, errAbsent) {
		if err := installDebianPackage(ctx, "postgresql"); err != nil {
			return nodePrograms{}, fmt.Errorf("clusters need initdb and postgres in PATH; installing them: %w", err)
		}
	}
	postgres, err := postgresFolder()
	if err != nil {
		return nodePrograms{}, err
	}
	mongo := sync.OnceValues(func() (string, error) { return findMongoFolder(ctx) })
	return nodePrograms{postgres: postgres, mongo: mongo}, nil
}

func findMongoFolder(ctx context.Context) (string, error) {
	if mongos, err := exec.LookPath("mongos"); err == nil {
		return filepath.Dir(mongos), nil
	}
	mongo, err := installCondaMongo(ctx)
	if err != nil {
		return "", fmt.Errorf("clusters need mongod and mongos in PATH; installing them: %w", err)
	}
	return mongo, nil
}

func (n nodePrograms) startPostgres(ctx context.Context, port int, query url.Values) (*server, error) {
	who, err := serverAccount()
	if err != nil {
		return nil, err
	}
	return startClusterAt(ctx, n.postgres, who, port, func(data string) error {
		if !query.Has("primary") {
			return initCluster(ctx, n.postgres, who, data)
		}
		_, err := runProgram(ctx, who, filepath.Join(n.postgres, "pg_basebackup"),
			"--no-sync", "--write-recovery-conf", "--checkpoint=fast", "--dbname", query.Get("primary"), "--pgdata", data)
		return err
	})
}

func (n nodePrograms) startMongod(ctx context.Context, port int, query url.Values) (*server, error) {
	arguments := []string{"--replSet", query.Get("set"), "--dbpath", ".", "--wiredTigerCacheSizeGB", "0.25", "--oplogSize", "100"}
	if query.Get("timeouts") != "default" {
		arguments = append(arguments, "--setParameter", "transactionLifetimeLimitSeconds="+strconv.Itoa(transactionLifetime))
	}
	if role := query.Get("role"); role == "configsvr" || role == "shardsvr" {
		// A move of chunks waits for the open transactions. On a busy machine, the default of half a second never suffices.
		arguments = append(arguments, "--"+role, "--setParameter", "migrationLockAcquisitionMaxWaitMS=15000")
	}
	return n.startMongoNode(ctx, "mongod", port, arguments...)
}

func (n nodePrograms) startMongos(ctx context.Context, port int, query url.Values) (*server, error) {
	return n.startMongoNode(ctx, "mongos", port, "--configdb", query.Get("config"))
}

func (n nodePrograms) startMongoNode(ctx context.Context, program string, port int, arguments ...string) (*server, error) {
	bin, err := n.mongo()
	if err != nil {
		return nil, err
	}
	folder, err := newFolder(program, nil)
	if err != nil {
		return nil, err
	}
	command := append([]string{
		filepath.Join(bin, program), "--bind_ip", "127.0.0.1", "--nounixsocket", "--port", strconv.Itoa(port),
		"--setParameter", "enableTestCommands=1", "--setParameter", "diagnosticDataCollectionEnabled=false",
		"--slowms", "60000", // on a busy machine every command is slow, and logging it makes it slower
	}, arguments...)
	return startServer(ctx, &server{
		ready: func(ctx context.Context) error { return dialPort(ctx, port) },
		host:  &process{folder: folder, stop: syscall.SIGKILL, command: command},
	})
}
