package servers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

const replicaSet = "rs0"

// transactionLifetime is the number of seconds after which the server ends the
// transaction of a lost client and releases its locks. The default of one minute is too
// long for tests that cut connections.
const transactionLifetime = 10

// mongodOptions returns the options for a replica set of one member, in which tests can
// inject failures.
func mongodOptions(port int) []string {
	return []string{
		"--replSet", replicaSet, "--port", strconv.Itoa(port), "--setParameter", "enableTestCommands=1",
		"--setParameter", "transactionLifetimeLimitSeconds=" + strconv.Itoa(transactionLifetime),
		"--setParameter", "diagnosticDataCollectionEnabled=false",
	}
}

func mongoServer(h host, port int, set string) *server {
	return &server{
		address: fmt.Sprintf("mongodb://%s/?replicaSet=%s", localAddress(port), set),
		ready:   func(ctx context.Context) error { return pingMongo(ctx, port) },
		host:    h,
	}
}

func startMongod(ctx context.Context) (*server, error) {
	mongod, err := exec.LookPath("mongod")
	if err != nil {
		return nil, fmt.Errorf("mongod: %w", errAbsent)
	}
	return startMongodAt(ctx, mongod)
}

func startMongodAt(ctx context.Context, mongod string) (*server, error) {
	return retryPorts(func(port int) (*server, error) {
		return startMongoProcess(ctx, port, replicaSet, func(data string) []string {
			return append([]string{mongod, "--bind_ip", "127.0.0.1", "--nounixsocket", "--dbpath", data}, mongodOptions(port)...)
		})
	})
}

// startMongoProcess starts a program that speaks MongoDB's protocol. The program gets a
// new data directory.
func startMongoProcess(ctx context.Context, port int, set string, command func(data string) []string) (*server, error) {
	folder, err := newFolder("mongo", nil)
	if err != nil {
		return nil, err
	}
	data := filepath.Join(folder, "data")
	if err := os.Mkdir(data, 0o700); err != nil {
		return nil, errors.Join(err, os.RemoveAll(folder))
	}
	// A clean shutdown of a replica set takes 15 seconds, and the data is deleted anyway.
	p := &process{folder: folder, stop: syscall.SIGKILL, command: command(data)}
	return startServer(ctx, mongoServer(p, port, set))
}

// pingMongo returns nil if the server accepts writes. If the server is not yet in a
// replica set, pingMongo initiates one.
func pingMongo(ctx context.Context, port int) (err error) {
	if err := dialPort(ctx, port); err != nil {
		return err // avoid the driver, which would wait longer before it retries
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	client, err := mongo.Connect(options.Client().ApplyURI("mongodb://" + localAddress(port) + "/?directConnection=true"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, client.Disconnect(context.WithoutCancel(ctx))) }()
	admin := client.Database("admin")
	var hello struct {
		Primary bool   `bson:"isWritablePrimary"`
		Set     string `bson:"setName"`
	}
	if err := admin.RunCommand(ctx, bson.D{{Key: "hello", Value: 1}}).Decode(&hello); err != nil {
		return err
	}
	if hello.Primary {
		return nil
	}
	if hello.Set == "" {
		member := bson.D{{Key: "_id", Value: 0}, {Key: "host", Value: localAddress(port)}}
		config := bson.D{{Key: "_id", Value: replicaSet}, {Key: "members", Value: bson.A{member}}}
		// Ignore the error: the server may already be in a replica set and not report it
		// yet.
		_ = admin.RunCommand(ctx, bson.D{{Key: "replSetInitiate", Value: config}}).Err()
	}
	return errors.New("mongo: not yet the primary")
}
