package mongo_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"
)

// cleaner is what a database needs of a test.
type cleaner interface {
	Helper()
	Cleanup(func())
	Fatalf(format string, args ...any)
	Errorf(format string, args ...any)
}

// databases are those that the tests use on one server. To create the collections and indexes costs
// more than most tests do, so a database is emptied and used again.
type databases struct {
	uri    string
	client *driver.Client
	kill   func(context.Context) error // nil if the server is not ours
	stop   func() error

	isSharded bool // the databases of take have that layout

	mu   sync.Mutex
	all  []string
	free []string // their collections are empty
}

// startDatabases starts a server if it can. Otherwise it uses the shared one.
func startDatabases(shared string) (*databases, error) {
	uri, kill, stop, err := serverenv.Mongo.Start(shared)
	if err != nil {
		return nil, err
	}
	client, err := driver.Connect(options.Client().ApplyURI(uri).SetWriteConcern(writeconcern.Majority()))
	if err != nil {
		return nil, errors.Join(err, stop())
	}
	return &databases{uri: uri, client: client, kill: kill, stop: stop}, nil
}

// close stops the server, or drops the databases if it is not ours.
func (d *databases) close() (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*patience) // those of benchmarks are large
	defer cancel()
	if d.kill == nil {
		for _, name := range d.all {
			err = errors.Join(err, d.client.Database(name).Drop(ctx))
		}
	}
	return errors.Join(err, d.client.Disconnect(ctx), d.stop())
}

// newName returns the name of a database that does not exist.
func (d *databases) newName() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	name := fmt.Sprintf("countersign_test_%d_%016x", os.Getpid(), rand.Uint64())
	d.all = append(d.all, name)
	return name
}

// take returns the name of a database without records. The test must leave the store's indexes and
// schema versions as they are.
func (d *databases) take(t cleaner) string {
	name := d.takeFree()
	if name == "" {
		name = d.newName()
		d.create(t, name)
	}
	t.Cleanup(func() {
		if d.empty(name) != nil {
			return // the next test gets a new one
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		d.free = append(d.free, name)
	})
	return name
}

// create gives a new database the sharded layout, if it needs that. Otherwise the first Open creates it.
func (d *databases) create(t cleaner, name string) {
	if !d.isSharded {
		return
	}
	if err := mongo.ShardWithoutRouter(context.Background(), d.client, &mongo.Options{Database: name}, nil); err != nil {
		t.Fatalf("shard: %v", err)
	}
}

func (d *databases) takeFree() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.free) == 0 {
		return ""
	}
	name := d.free[0]
	d.free = d.free[1:]
	return name
}

// empty gives up when a new database would be faster.
func (d *databases) empty(name string) error {
	db := d.client.Database(name)
	limit := 2 * time.Second
	if d.isSharded {
		limit *= 10
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	names, err := db.ListCollectionNames(ctx, bson.D{})
	if err != nil {
		return err
	}
	for _, name := range names {
		switch name {
		case mongo.DefaultPrefix + "schema":
		case mongo.DefaultPrefix + "rows", mongo.DefaultPrefix + "events":
			if !d.isSharded {
				err = errors.Join(err, emptyCollection(ctx, db.Collection(name)))
			}
		case mongo.DefaultPrefix + "sharded", mongo.DefaultPrefix + "coordination", userRows:
			err = errors.Join(err, emptyCollection(ctx, db.Collection(name)))
		default:
			err = errors.Join(err, db.Collection(name).Drop(ctx))
		}
	}
	return err
}

func emptyCollection(ctx context.Context, c *driver.Collection) error {
	// collMod locks the whole collection, so it waits for the transactions that a test has left open.
	// They could commit later, or hold rows that the next test needs.
	if err := c.Database().RunCommand(ctx, bson.D{{Key: "collMod", Value: c.Name()}}).Err(); err != nil {
		return err
	}
	_, err := c.DeleteMany(ctx, bson.D{})
	return err
}

var ownServer struct {
	sync.Once
	*databases
	err error
}

// serverDatabases returns the server of most tests. It is this package's own where one can be started,
// because tests let all its commands fail.
func serverDatabases(t testing.TB) *databases {
	t.Helper()
	shared := serverenv.Mongo.Address(t)
	ownServer.Do(func() {
		ownServer.databases, ownServer.err = startDatabases(shared)
		if ownServer.err == nil && ownServer.kill != nil {
			// Test servers end transactions early, for the cases that lose connections. Here they must
			// outlive a pause of the machine, so they get MongoDB's default. Not every server has the parameter.
			lifetime := bson.D{{Key: "setParameter", Value: 1}, {Key: "transactionLifetimeLimitSeconds", Value: 60}}
			_ = ownServer.client.Database("admin").RunCommand(t.Context(), lifetime).Err()
		}
	})
	require.NoError(t, ownServer.err, "start a server")
	return ownServer.databases
}

// server returns the connection string of that server.
func server(t testing.TB) string {
	t.Helper()
	return serverDatabases(t).uri
}

// freshDatabase returns the name of a database that does not exist on that server.
func freshDatabase(t testing.TB) string {
	t.Helper()
	return serverDatabases(t).newName()
}

func TestMain(m *testing.M) {
	m.Run()
	if ownServer.databases == nil {
		return
	}
	if err := ownServer.close(); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
}
