package cost_test

import (
	"context"
	"crypto/tls"
	"math"
	"net"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/event"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// tripsPatience is the stores' busy timeout. It only guards against a hang.
const tripsPatience = time.Minute

// A deployment is a database on a server, for processes whose round trips are counted. Its clock stands still, and
// its stores only poll, so that they send little in the background.
type deployment struct {
	*countersigntest.Database[*process]
	backend string
}

// A process is a store with connections and caches of its own.
type process struct {
	*store.Database
	*tripCounter
}

// A tripCounter counts the round trips of a process, except those for which [isTimerDriven] holds.
type tripCounter struct {
	trips    atomic.Int64
	nextTrip atomic.Pointer[func()] // is called once, before the next round trip
}

func (c *tripCounter) count() {
	c.trips.Add(1)
	if f := c.nextTrip.Swap(nil); f != nil {
		(*f)()
	}
}

// onBothServers runs a test on Postgres, and under make thorough also on MongoDB, whose own tests count round trips too.
func onBothServers(t *testing.T, test func(t *testing.T, newDeployment func(t *testing.T) deployment)) {
	t.Run("postgres", func(t *testing.T) { test(t, deployOnPostgres) })
	t.Run("mongo", func(t *testing.T) {
		tier.Thorough(t)
		test(t, deployOnMongo)
	})
}

// A countedConn counts its writes, because pgx makes one for each round trip.
type countedConn struct {
	net.Conn
	counter *tripCounter
	isMuted atomic.Bool // a timer-driven request has the connection
}

func (c *countedConn) Write(data []byte) (int, error) {
	if !c.isMuted.Load() {
		c.counter.count()
	}
	return c.Conn.Write(data)
}

// muteIfTimerDriven is a pool's PrepareConn. A write has no context, so the connection notes who has acquired it.
func muteIfTimerDriven(ctx context.Context, conn *pgx.Conn) (bool, error) {
	socket := conn.PgConn().Conn()
	if encrypted, ok := socket.(*tls.Conn); ok {
		socket = encrypted.NetConn()
	}
	socket.(*countedConn).isMuted.Store(isTimerDriven(ctx))
	return true, nil
}

func deployOnPostgres(t *testing.T) deployment {
	admin, err := pgxpool.New(t.Context(), reuse.PostgresAddress(t))
	require.NoError(t, err)
	t.Cleanup(admin.Close)
	require.NoError(t, postgres.Migrate(t.Context(), admin, nil)) // gives the emptied store an id
	var pools []*pgxpool.Pool
	t.Cleanup(func() {
		for _, pool := range pools {
			pool.Close()
		}
	})
	open := func(ctx context.Context, o countersigntest.Options) (*process, error) {
		counter := &tripCounter{}
		config := admin.Config()
		config.ShouldPing = func(context.Context, pgxpool.ShouldPingParams) bool { return false }
		config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			counted := &countedConn{Conn: conn, counter: counter}
			counted.isMuted.Store(isTimerDriven(ctx))
			return counted, nil
		}
		config.PrepareConn = muteIfTimerDriven
		pool, err := pgxpool.NewWithConfig(ctx, config)
		if err != nil {
			return nil, err
		}
		pools = append(pools, pool)
		opts := &postgres.Options{Clock: o.Clock, PollOnly: true, BusyTimeout: tripsPatience}
		db, err := store.Any(postgres.New(ctx, pool, opts))
		return &process{db, counter}, err
	}
	return deployment{countersigntest.New(t, open), "postgres"}
}

func deployOnMongo(t *testing.T) deployment {
	address, name := reuse.MongoDatabase(t)
	admin, err := mongodriver.Connect(options.Client().ApplyURI(address))
	require.NoError(t, err)
	clients := []*mongodriver.Client{admin}
	t.Cleanup(func() {
		for _, client := range clients {
			assert.NoError(t, client.Disconnect(context.Background()))
		}
	})
	require.NoError(t, mongo.Migrate(t.Context(), admin, &mongo.Options{Database: name}))
	open := func(ctx context.Context, o countersigntest.Options) (*process, error) {
		counter := &tripCounter{}
		monitor := &event.CommandMonitor{Started: func(ctx context.Context, _ *event.CommandStartedEvent) {
			if !isTimerDriven(ctx) {
				counter.count()
			}
		}}
		client, err := mongodriver.Connect(options.Client().ApplyURI(address).SetMonitor(mongo.Monitor(monitor)))
		if err != nil {
			return nil, err
		}
		clients = append(clients, client)
		opts := &mongo.Options{Database: name, Clock: o.Clock, PollOnly: true, NoHeartbeat: true, BusyTimeout: tripsPatience}
		db, err := store.Any(mongo.New(ctx, client, opts))
		return &process{db, counter}, err
	}
	return deployment{countersigntest.New(t, open), "mongo"}
}

// tripsOf returns the round trips of an operation.
func (c *tripCounter) tripsOf(operation func()) int {
	before := c.trips.Load()
	operation()
	return int(c.trips.Load() - before)
}

// fewestTrips repeats a measurement, and returns its smallest result. The first rounds prepare statements and fill
// caches, and any round can meet maintenance. It ends early with a result of at most enough.
func fewestTrips(rounds, enough int, measure func() int) int {
	fewest := math.MaxInt
	for round := 0; round < rounds && fewest > enough; round++ {
		fewest = min(fewest, measure())
	}
	return fewest
}

// inOneBatch makes the requests 0 to n, so that all but the first share a group commit. The first request waits in its
// first round trip until the others are queued behind it.
func (p *process) inOneBatch(t *testing.T, n int, request func(ctx context.Context, i int) error) {
	var running sync.WaitGroup
	defer running.Wait()
	db := port.Of(p.Database).Engine().(engine.Store)
	hasQueued := make(chan struct{})
	var ended atomic.Int64 // a request that is refused at once is never queued
	queueOthers := func() {
		defer close(hasQueued)
		for i := 1; i <= n; i++ {
			running.Go(func() {
				assert.NoError(t, request(t.Context(), i))
				ended.Add(1)
			})
		}
		for engine.Waiting(db)+int(ended.Load()) < n {
			runtime.Gosched()
		}
	}
	p.nextTrip.Store(&queueOthers)
	require.NoError(t, request(t.Context(), 0))
	<-hasQueued
}

// The labels of an owner are written with its events. A machine that declares them also reads them with the owner's
// lock, so its later commands can't do without that read.
func TestSubjectAndTenantCostACommandAtMostOneRoundTrip(t *testing.T) {
	onBothServers(t, func(t *testing.T, newDeployment func(*testing.T) deployment) {
		d := newDeployment(t)
		db := d.Open()
		plain := durable.Machine[int, int, int]{
			Version: 1,
			Apply:   func(sum, n int) int { return sum + n },
			Decide:  func(_, n int) (durable.Decision[int], error) { return durable.Decision[int]{Events: []int{n}}, nil },
		}
		declared := plain
		declared.DataSubject, declared.PerTenant = func(string, int) string { return "ada" }, true
		labelled := countersign.WithDataSubject(countersign.WithTenant(t.Context(), countersign.Namespace{EventStore: "default", Name: "alp"}), "ada")
		commands := 0
		tripsOf := func(ctx context.Context, m durable.Machine[int, int, int], isFirst bool) int {
			host := durable.NewHost(db, m, &durable.HostOptions{Create: true})
			owner := "of-" + strconv.Itoa(commands)
			return fewestTrips(6, 0, func() int {
				commands++
				if isFirst {
					owner = "first-" + strconv.Itoa(commands)
				}
				return db.tripsOf(func() {
					_, err := host.Handle(ctx, durable.Grant{Owner: owner}, durable.Inbox{ID: strconv.Itoa(commands)}, 1)
					require.NoError(t, err)
				})
			})
		}
		for _, isFirst := range []bool{true, false} {
			without, created, own := tripsOf(t.Context(), plain, isFirst), tripsOf(labelled, plain, isFirst), tripsOf(labelled, declared, isFirst)
			t.Logf("first command: %t; %d round trips without a label, %d with one in the context, %d with a declared one", isFirst, without, created, own)
			assert.LessOrEqual(t, created, without)
			assert.LessOrEqual(t, own, without+1)
		}
	})
}
