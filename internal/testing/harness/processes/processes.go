//go:build unix

// Package processes runs tests in several processes on a database that outlives them, and kills them.
package processes

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Patience is how long a test waits for its processes. It only guards against a hang.
const Patience = 20 * time.Minute

// variable names the database of a process that [Start] has started.
const variable = "COUNTERSIGN_TEST_PROCESS"

// A Database is an open backend of any kind.
type Database interface {
	store.Backend
	Close() error
}

// A Place is where a database is, for other processes.
type Place struct {
	Kind string // sqlite, postgres or mongo
	Name string // of the file, the schema or the database
}

// Open opens the database, and creates it if it doesn't exist.
func (p Place) Open(ctx context.Context) (Database, error) {
	switch p.Kind {
	case "sqlite":
		return sqlite.Open(ctx, p.Name, &sqlite.Options{BusyTimeout: time.Minute})
	case "postgres":
		return postgres.Open(ctx, os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN"), &postgres.Options{Schema: p.Name})
	}
	return mongo.Open(ctx, os.Getenv("COUNTERSIGN_TEST_MONGO_URI"), &mongo.Options{Database: p.Name, BusyTimeout: time.Minute})
}

// OnEachServer runs a test on all databases that outlive a process.
func OnEachServer(t *testing.T, f func(t *testing.T, db Database, at Place)) {
	t.Helper()
	AtEachPlace(t, func(t *testing.T, at Place) {
		db, err := at.Open(t.Context())
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		f(t, db, at)
	})
}

// AtEachPlace is like OnEachServer, but leaves it to the test to open the database first.
func AtEachPlace(t *testing.T, f func(t *testing.T, at Place)) {
	t.Helper()
	for _, kind := range Kinds {
		t.Run(kind, func(t *testing.T) { AtPlace(t, kind, f) })
	}
}

// Kinds are the databases that outlive a process.
var Kinds = []string{"sqlite", "postgres", "mongo"}

// AtPlace runs a test on a new database of one kind. Afterwards it verifies the database, and drops it.
func AtPlace(t *testing.T, kind string, f func(t *testing.T, at Place)) {
	t.Helper()
	at := Place{kind, fmt.Sprintf("processes_%x", rand.Uint64())}
	switch kind {
	case "sqlite":
		at.Name = filepath.Join(t.TempDir(), "test.db")
	case "postgres":
		serverenv.Postgres.Address(t)
	case "mongo":
		serverenv.Mongo.Address(t)
	}
	defer func() {
		db, err := at.Open(context.Background())
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		if !t.Failed() {
			verify(t, db)
		}
		switch s := db.(type) {
		case *postgres.Store:
			_, err := s.Pool().Exec(context.Background(), "DROP SCHEMA "+at.Name+" CASCADE")
			assert.NoError(t, err)
		case *mongo.Store:
			assert.NoError(t, s.Database().Drop(context.Background()))
		}
	}()
	f(t, at)
}

// verify checks every record, when the processes are gone.
func verify(t *testing.T, db Database) {
	t.Helper()
	found, err := storeadmin.Verify(context.Background(), EngineOf(db), nil)
	require.NoError(t, err)
	assert.Empty(t, found)
}

// EngineOf returns the engine of a database.
func EngineOf(db Database) engine.Store {
	switch db := db.(type) {
	case *sqlite.Store:
		return db.Store
	case *postgres.Store:
		return db.Store
	case *mongo.Store:
		return db.Store
	}
	return engine.Store{}
}

// Start starts the test of this name in another process.
func Start(t *testing.T, test string, at Place, env ...string) (cmd *exec.Cmd, lines *bufio.Scanner) {
	t.Helper()
	cmd = Command(t, os.Args[0], test, at, env...)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	return cmd, bufio.NewScanner(out)
}

// Command returns the command that runs a test of a test program, which can be that of another release, in a process of its own.
func Command(t *testing.T, program, test string, at Place, env ...string) *exec.Cmd {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), Patience)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, program, "-test.run=^"+test+"$", "-test.count=1")
	cmd.Env = append(append(os.Environ(), variable+"="+at.Kind+" "+at.Name), env...)
	cmd.Stderr = os.Stderr
	return cmd
}

// Open opens the database in a process that [Start] or [Command] has started.
func Open(t *testing.T) (Database, Place) {
	t.Helper()
	kind, name, ok := strings.Cut(os.Getenv(variable), " ")
	if !ok {
		t.Skip("another test runs it")
	}
	at := Place{kind, name}
	n, _ := strconv.Atoi(os.Getenv(steps))
	left.Store(int64(n))
	db, err := at.Open(t.Context())
	require.NoError(t, err)
	return db, at
}

// Kills says how many processes run, and how many of them are killed at most. Each is killed at random, at one of
// its first Steps calls of [Step] or shortly after it, so that the number of kills does not depend on speed.
type Kills struct {
	Processes, Steps, Most int
}

// steps is the environment variable with the number of steps after which a process is killed.
const steps = "COUNTERSIGN_TEST_STEPS"

// killDelay is the environment variable with the time between a process's last step and its kill.
const killDelay = "COUNTERSIGN_TEST_KILL_DELAY"

var killSeed = flag.Uint64("kill-seed", 0, "the seed that chooses when processes are killed, or 0 for a new one")

var left atomic.Int64

// Step is called by a process of [KillAtRandom] for each message, effect or job that it handles.
func Step() {
	if left.Add(-1) == 0 {
		delay, _ := time.ParseDuration(os.Getenv(killDelay))
		time.AfterFunc(delay, func() { _ = syscall.Kill(os.Getpid(), syscall.SIGKILL) })
	}
}

// KillAtRandom runs the test of this name in several processes, and kills them at random until done returns
// true. It returns how many it has killed.
func KillAtRandom(t *testing.T, test string, at Place, k Kills, done func() bool) int {
	t.Helper()
	var kills atomic.Int64
	var wg sync.WaitGroup
	ended := make(chan struct{})
	seed := cmp.Or(*killSeed, rand.Uint64())
	t.Logf("to kill at the same steps again: -kill-seed=%d", seed)
	for process := range k.Processes {
		random := rand.New(rand.NewPCG(seed, uint64(process)))
		wg.Go(func() {
			for {
				n := 0
				if kills.Load() < int64(k.Most) {
					n = 1 + random.IntN(k.Steps)
				}
				delay := time.Duration(random.Int64N(int64(10 * time.Millisecond)))
				cmd := Command(t, os.Args[0], test, at, fmt.Sprint(steps, "=", n), fmt.Sprint(killDelay, "=", delay))
				var output bytes.Buffer // a test says there why it has failed
				cmd.Stdout = &output
				if !assert.NoError(t, cmd.Start()) {
					return
				}
				died := make(chan struct{})
				go func() {
					_ = cmd.Wait()
					close(died)
				}()
				select {
				case <-died:
					assert.Equal(t, "signal: killed", cmd.ProcessState.String(), "the process ended by itself, with this output:\n%s", &output)
					kills.Add(1)
				case <-ended:
					_ = cmd.Process.Kill()
					<-died
					return
				}
			}
		})
	}
	for began := time.Now(); !done(); time.Sleep(100 * time.Millisecond) {
		if !assert.Less(t, time.Since(began), Patience, "the processes are not done") {
			break
		}
	}
	close(ended)
	wg.Wait()
	assert.Greater(t, kills.Load(), int64(2), "processes killed")
	return int(kills.Load())
}
