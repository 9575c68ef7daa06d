package mongo_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store"
	rowdriver "github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// patience is the busy timeout of tests with many writers on a slow machine.
// It is longer than the server keeps the transaction of a lost client.
const patience = 3 * time.Minute

// callersClient is a client as a caller would make it. It is disconnected with
// the test.
func callersClient(t cleaner, uri string, opts ...func(*options.ClientOptions)) *driver.Client {
	t.Helper()
	o := options.Client().ApplyURI(uri)
	for _, opt := range opts {
		opt(o)
	}
	client, err := driver.Connect(o.SetMonitor(mongo.Monitor(o.Monitor)))
	if err != nil {
		t.Fatalf("connect: %v", err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_ = client.Disconnect(ctx)
	})
	return client
}

func TestConformance(t *testing.T) {
	tier.Slow(t)
	backendtest.RunDatabaseCases(t, harness(serverDatabases(t)))
}

func TestFixtures(t *testing.T) {
	storetest.RunGroups(t, harness(serverDatabases(t)), backendtest.FixtureGroup)
}

func TestConcurrentConformance(t *testing.T) {
	backendtest.RunConcurrentCases(t, harness(serverDatabases(t)))
}

// TestConformanceWithOutages runs on a server of its own, which it kills. That server has little to
// recover, so it is soon back.
func TestConformanceWithOutages(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	own, err := startDatabases(serverenv.Mongo.Address(t))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, own.close()) })
	h := harness(own)
	h.Rounds = backendtest.Limit(8)
	if own.kill != nil {
		h.Kill = func(ctx context.Context, _ storetest.Backend) error { return own.kill(ctx) }
	}
	backendtest.RunOutages(t, h)
}

func harness(d *databases) storetest.Harness {
	return withRows(storetest.Harness{
		Supports: backendtest.Features,
		New: func(t storetest.T) storetest.Opener {
			name := d.takeWithRows(t)
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				opts := &mongo.Options{Database: name, Clock: o.Clock, Faults: o.Faults, Telemetry: o.Telemetry, Keys: o.Keys, BusyTimeout: patience}
				if o.Dial != nil {
					return openThrough(ctx, d.uri, opts, o.Dial)
				}
				return mongo.Open(ctx, d.uri, opts)
			}
		},
		Plant: func(ctx context.Context, b storetest.Backend, img durable.Image) error {
			return plant(ctx, b.(*mongo.Store), img)
		},
		Wire:     true,
		Faults:   true,
		Parallel: true,
		Rounds:   backendtest.Limit(3),
	})
}

// plant writes an image as it is. No row can have a NUL in its key: it separates the parts.
func plant(ctx context.Context, s *mongo.Store, img durable.Image) error {
	if strings.Contains(fmt.Sprint(img), "\x00") {
		return fmt.Errorf("an id with a NUL: %w", errors.ErrUnsupported)
	}
	return engine.Plant(ctx, s.Store, img)
}

// TestDriver checks what the engine needs of the database.
func TestDriver(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	uri := server(t)
	storetest.RunDriver(t, func(t *testing.T) storetest.OpenDriver {
		name := serverDatabases(t).take(t)
		return func(ctx context.Context) (rowdriver.Driver, error) {
			s, err := mongo.Open(ctx, uri, &mongo.Options{Database: name, BusyTimeout: patience})
			if err != nil {
				return nil, err
			}
			t.Cleanup(func() { _ = s.Close() })
			return engine.DriverOf(s.Store), nil
		}
	})
}

// owningStore disconnects the client, which was given to the store, with it.
type owningStore struct {
	*mongo.Store
	client     *driver.Client
	disconnect sync.Once // a store can be closed twice, and a client can't
}

// dialer is a function that connects.
type dialer func(ctx context.Context, network, address string) (net.Conn, error)

func (d dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return d(ctx, network, address)
}

// openThrough opens the store on a client that connects by dial.
func openThrough(ctx context.Context, uri string, opts *mongo.Options, dial dialer) (*owningStore, error) {
	client, err := driver.Connect(options.Client().ApplyURI(uri).SetDialer(dial).SetMonitor(mongo.Monitor(nil)))
	if err != nil {
		return nil, err
	}
	s := &owningStore{client: client}
	if err = mongo.Migrate(ctx, client, opts); err == nil {
		s.Store, err = mongo.New(ctx, client, opts)
	}
	if err != nil {
		return nil, errors.Join(err, client.Disconnect(context.WithoutCancel(ctx)))
	}
	return s, nil
}

func (s *owningStore) Close() error {
	err := s.Store.Close()
	s.disconnect.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		err = errors.Join(err, s.client.Disconnect(ctx))
	})
	return err
}

// TestConformanceThroughTx sends the suite's transactions in transactions of the caller's, on a client
// that outlives the store.
func TestConformanceThroughTx(t *testing.T) {
	tier.Slow(t)
	d := serverDatabases(t)
	backendtest.RunCases(t, withRows(storetest.Harness{
		Parallel: true,
		Rounds:   backendtest.Limit(2),
		New: func(t storetest.T) storetest.Opener {
			name := d.takeWithRows(t)
			client := callersClient(t, d.uri)
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				opts := &mongo.Options{Database: name, Clock: o.Clock, BusyTimeout: patience}
				if err := mongo.Migrate(ctx, client, opts); err != nil {
					return nil, err
				}
				s, err := mongo.New(ctx, client, opts)
				return callersTx{s}, err
			}
		},
	}), backendtest.RandomTransactions, backendtest.FlowRequests, backendtest.LimitRequests, backendtest.RowsInOnceIn, backendtest.EndingsInOnceIn)
}

// TestConformanceOnCallersClient runs on a client that the store was given, whose own concerns are
// weak, with another prefix: one that looks like the names of other collections.
func TestConformanceOnCallersClient(t *testing.T) {
	tier.Thorough(t)
	d := serverDatabases(t)
	const prefix = "inbox_receipts_"
	backendtest.RunCases(t, storetest.Harness{
		Parallel: true,
		Rounds:   3,
		New: func(t storetest.T) storetest.Opener {
			opts := mongo.Options{Database: d.newName(), Prefix: prefix, BusyTimeout: patience}
			if err := mongo.Migrate(t.Context(), callersClient(t, d.uri, weak), &opts); err != nil {
				t.Fatalf("migrate: %v", err)
			}
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				opts := opts
				opts.Clock = o.Clock
				client := callersClient(t, d.uri, weak)
				s, err := mongo.New(ctx, client, &opts)
				return &owningStore{Store: s, client: client}, err // the suite would take an open client for a leak
			}
		},
	}, "random")
}

// callersTx is a store whose transactions are the caller's.
type callersTx struct{ *mongo.Store }

func (s callersTx) Atomically(ctx context.Context, body func(context.Context, store.Backend) error) error {
	session, err := s.Client().StartSession()
	if err != nil {
		return err
	}
	defer session.EndSession(ctx)
	bound, err := session.WithTransaction(ctx, func(inside context.Context) (any, error) {
		tx := s.Tx(inside)
		return tx, body(context.WithValue(ctx, callersSession{}, session), tx)
	}, mongo.TransactionOptions())
	if err != nil {
		return err
	}
	bound.(*mongo.Tx).Committed()
	return nil
}
