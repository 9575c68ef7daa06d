package cost_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/trigger"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/event"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

var allBackends = []string{"memory", "sqlite", "postgres", "mongo"}

// A meteredDB is a driver that counts what the engine reads and writes. Its clock stands still. It leaves out what
// depends on the machine's speed: see [isTimerDriven] and [meteredCall].
type meteredDB struct {
	driver.Driver
	clock interface {
		countersign.Clock
		Advance(time.Duration)
	}
	statements, rows, bytes atomic.Int64 // of reads

	commits, writtenRows, writtenBytes atomic.Int64 // a transaction counts as a commit, also if it writes nothing

	pool *pgxpool.Pool // only on Postgres

	onlyTable      string                 // if it is set, rows and bytes are counted only for this table
	countsCommands bool                   // the client counts the statements, because one read can send many
	afterRead      atomic.Pointer[func()] // is called while the rows of a read are in memory
}

// openMetered returns an empty database of a backend.
func openMetered(t testing.TB, backend string) *meteredDB {
	t.Helper()
	m := &meteredDB{}
	var s engine.Store
	switch backend {
	case "memory":
		d := countersigntest.Memory(t)
		s = d.Open().Store
		m.clock = d
	case "sqlite":
		path := filepath.Join(t.TempDir(), "db")
		d := countersigntest.New(t, func(ctx context.Context, o countersigntest.Options) (*sqlite.Store, error) {
			return sqlite.Open(ctx, path, &sqlite.Options{Clock: o.Clock})
		})
		s = d.Open().Store
		m.clock = d
	case "postgres":
		d := reuse.Postgres(t)
		db := d.Open()
		s = db.Store
		m.pool = db.Pool()
		m.clock = d
	case "mongo":
		database := m.connectMongo(t)
		d := countersigntest.New(t, func(ctx context.Context, o countersigntest.Options) (*mongo.Store, error) {
			opts := &mongo.Options{Database: database.Name(), Clock: o.Clock, BusyTimeout: time.Minute}
			if err := mongo.Migrate(ctx, database.Client(), opts); err != nil {
				return nil, err
			}
			return mongo.New(ctx, database.Client(), opts)
		})
		s = d.Open().Store
		m.clock = d
	}
	m.Driver = engine.DriverOf(s)
	return m
}

// meteredCall is the context key that tells MongoDB's command monitor that a command belongs to a counted call of the
// driver. The store's heartbeats and its change stream use the same client, in the background. The stream opens when a
// worker first polls for cancellations, and from then on it sends a getMore after each notice.
type meteredCall struct{}

func (m *meteredDB) connectMongo(t testing.TB) *mongodriver.Database {
	t.Helper()
	m.countsCommands = true
	monitor := &event.CommandMonitor{Started: func(ctx context.Context, e *event.CommandStartedEvent) {
		isRead := e.CommandName == "find" || e.CommandName == "aggregate" || e.CommandName == "getMore"
		if isRead && ctx.Value(meteredCall{}) != nil {
			m.statements.Add(1)
		}
	}}
	server, name := reuse.MongoDatabase(t)
	client, err := mongodriver.Connect(options.Client().ApplyURI(server).SetMonitor(mongo.Monitor(monitor)))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, client.Disconnect(context.Background())) })
	return client.Database(name)
}

// newProcess returns a store whose caches are empty.
func (m *meteredDB) newProcess() engine.Store {
	return engine.New(m, engine.Options{BusyTimeout: time.Minute})
}

func (m *meteredDB) Read(ctx context.Context, reads ...*driver.Read) error {
	return m.read(ctx, m.Driver, reads)
}

func (m *meteredDB) read(ctx context.Context, from driver.Reader, reads []*driver.Read) error {
	isCounted := !isTimerDriven(ctx)
	if isCounted {
		ctx = context.WithValue(ctx, meteredCall{}, true)
	}
	err := from.Read(ctx, reads...)
	if isCounted {
		m.countRead(reads)
	}
	if f := m.afterRead.Load(); f != nil {
		(*f)()
	}
	runtime.KeepAlive(reads)
	return err
}

func (m *meteredDB) countRead(reads []*driver.Read) {
	if !m.countsCommands {
		m.statements.Add(1)
	}
	for _, r := range reads {
		if m.onlyTable != "" && r.Table.Name != m.onlyTable {
			continue
		}
		m.rows.Add(int64(r.Found.Len()))
		m.bytes.Add(int64(driver.BytesOf(r.Found.Values...)))
	}
}

func (m *meteredDB) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if isTimerDriven(ctx) {
		return m.Driver.Transact(ctx, body)
	}
	m.commits.Add(1)
	ctx = context.WithValue(ctx, meteredCall{}, true)
	return m.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, meteredTx{tx, m}) })
}

type meteredTx struct {
	driver.Tx
	db *meteredDB
}

func (t meteredTx) Read(ctx context.Context, reads ...*driver.Read) error {
	return t.db.read(ctx, t.Tx, reads)
}

func (t meteredTx) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		t.db.writtenRows.Add(int64(w.Len()))
		t.db.writtenBytes.Add(int64(driver.BytesOf(w.Values...)))
	}
	return t.Tx.Write(ctx, writes...)
}

// A readCost is what was read. On MongoDB, statements are the queries that the client has sent. Otherwise they are calls of the driver,
// for each of which Postgres gets one statement.
type readCost struct{ statements, rows, bytes int64 }

func (m *meteredDB) costOf(f func()) readCost {
	m.statements.Store(0)
	m.rows.Store(0)
	m.bytes.Store(0)
	f()
	return readCost{m.statements.Load(), m.rows.Load(), m.bytes.Load()}
}

// A size is some rows, with the bytes of their texts and values.
type size struct{ rows, bytes int64 }

// A wholeCost is what was read and written.
type wholeCost struct {
	read    readCost
	written size
	commits int64
}

func (m *meteredDB) wholeCostOf(f func()) wholeCost {
	m.commits.Store(0)
	m.writtenRows.Store(0)
	m.writtenBytes.Store(0)
	read := m.costOf(f)
	return wholeCost{read, size{m.writtenRows.Load(), m.writtenBytes.Load()}, m.commits.Load()}
}

// onMemoryAndMongo is for a test that counts the statements of batched reads. Only MongoDB's driver can turn one call
// into a query for each look-up.
func onMemoryAndMongo(t *testing.T, test func(t *testing.T, db *meteredDB)) {
	for _, backend := range []string{"memory", "mongo"} {
		t.Run(backend, func(t *testing.T) { test(t, openMetered(t, backend)) })
	}
}

// onEachBackend is for a test whose subject depends on the database. What the engine asks for is counted on memory.
func onEachBackend(t *testing.T, test func(t *testing.T, db *meteredDB)) {
	for _, backend := range allBackends {
		t.Run(backend, func(t *testing.T) { test(t, openMetered(t, backend)) })
	}
}

// concurrently calls f for the numbers from first to before end, so that their writes share transactions.
func concurrently(t testing.TB, first, end int, f func(i int) error) {
	t.Helper()
	const callers = 64
	errs := make([]error, callers)
	var group sync.WaitGroup
	for caller := range callers {
		group.Go(func() {
			for i := first + caller; i < end && errs[caller] == nil; i += callers {
				errs[caller] = f(i)
			}
		})
	}
	group.Wait()
	for _, err := range errs {
		require.NoError(t, err)
	}
}

func tenant(i int) countersign.Namespace {
	return countersign.Namespace{EventStore: shop.EventStore, Name: fmt.Sprint("tenant-", i)}
}

func registerTriggers(t testing.TB, s trigger.Store, ids ...string) {
	t.Helper()
	req := trigger.RegisterTriggers{EventStore: shop.EventStore}
	for _, id := range ids {
		req.Triggers = append(req.Triggers, trigger.Trigger{ID: id, Schema: []byte("true")})
	}
	require.NoError(t, errorOf(s.RegisterTriggers(t.Context(), req)))
}

// jobsOf returns the records of a trigger whose ids are the numbers from first to before end.
func jobsOf(trigger string, first, end int) (records []occurrence.Record) {
	for i := first; i < end; i++ {
		records = append(records, occurrence.Record{Trigger: trigger, IdempotencyID: fmt.Sprint(i), Payload: []byte("{}")})
	}
	return records
}

func record(ctx context.Context, s occurrence.Queue, scope countersign.Scope, records ...occurrence.Record) error {
	for some := range slices.Chunk(records, 1000) {
		results, err := s.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: scope, Records: some})
		for _, r := range results {
			err = errors.Join(err, r.Err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
