// Package brokerrun has the long runs of the broker modules. [RunDrill] takes a whole service through the faults of
// real servers. [KillConsumers] needs no server of its own, so it also runs in CI and on emulators. [CompareWithLoop]
// measures the throughput.
package brokerrun

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokertest"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A Broker connects [KillConsumers] to two queues.
type Broker struct {
	// Create starts the server and makes the queues. in needs Publish and Backlog, and out needs Source. address is for Join.
	Create func(t *testing.T) (address string, in, out brokertest.Queue)
	// Join runs in each consumer's process. It returns a source on in, and a publisher that sends every kind to out.
	Join func(t *testing.T, address string) (ack.Source, relay.Publisher)
}

const (
	messages  = 2000
	processes = 2
	kills     = 6
	// mostSteps is after how many messages a process is killed at the latest. All kills fit into the run.
	mostSteps = messages / (kills + processes + 2)

	// patience is how long a run can be without progress. It only guards against a hang.
	patience = 3 * time.Minute
)

// The environment of a consumer's process.
const (
	addressVariable = "BROKERRUN_ADDRESS"
	fileVariable    = "BROKERRUN_FILE"
	stepsVariable   = "BROKERRUN_STEPS" // 0: it is not killed
)

// KillConsumers sends 2,000 messages through [ack.Once], a row in SQLite, the outbox and a relay back to the broker, while the
// processes that do so are killed. In the end the broker has no unacknowledged message, each row exists once, and each answer has
// arrived under one key. The processes run the calling test again, so it must do nothing else.
func KillConsumers(t *testing.T, b Broker) {
	t.Helper()
	if file := os.Getenv(fileVariable); file != "" {
		consume(t, b, file)
		return
	}
	address, in, out := b.Create(t)
	file := filepath.Join(t.TempDir(), "orders.db")
	db := open(t, file)
	_, err := db.DB().ExecContext(t.Context(), "CREATE TABLE orders (id TEXT NOT NULL)") // no constraint hides a second row
	require.NoError(t, err)
	require.NoError(t, publishAll(t.Context(), in.Publish, messages))

	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	answers := &answers{count: map[string]int{}}
	running.Go(func() { assert.ErrorIs(t, answers.collect(ctx, out.Source()), context.Canceled) })
	var killed atomic.Int64
	seed := rand.Uint64()
	t.Logf("seed of the kills: %d", seed)
	for process := range uint64(processes) {
		random := rand.New(rand.NewPCG(seed, process))
		running.Go(func() { keepStarting(ctx, t, random, &killed, addressVariable+"="+address, fileVariable+"="+file) })
	}
	awaitNothingLeft(t, func() (int, error) {
		backlog, err := in.Backlog(ctx)
		return backlog + messages - answers.distinct(), err
	})
	stop()
	running.Wait()

	var rows, distinct int
	require.NoError(t, db.DB().QueryRowContext(t.Context(), "SELECT count(*), count(DISTINCT id) FROM orders").Scan(&rows, &distinct))
	assert.Equal(t, messages, rows, "rows")
	assert.Equal(t, messages, distinct, "distinct rows")
	for n := range messages {
		require.Equal(t, 1, answers.count[string(payloadOf(n))], "answers to message %d", n)
	}
	assert.GreaterOrEqual(t, killed.Load(), int64(kills), "processes killed")
	t.Logf("%d messages, %d processes killed", messages, killed.Load())
}

func open(t *testing.T, file string) *sqlite.Store {
	t.Helper()
	db, err := sqlite.Open(t.Context(), file, &sqlite.Options{BusyTimeout: patience})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

// answers counts the payloads that come back. A repetition under the same key counts once.
type answers struct {
	mu    sync.Mutex
	count map[string]int
}

func (a *answers) collect(ctx context.Context, s ack.Source) error {
	return ack.Once(ctx, s, memory.New(), "collect", func(_ context.Context, _ *memory.Tx, m ack.Message) (bool, error) {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.count[string(m.Payload)]++
		return true, nil
	}, ack.Options{})
}

func (a *answers) distinct() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.count)
}

// keepStarting runs one consumer's process after the other until ctx ends.
func keepStarting(ctx context.Context, t *testing.T, random *rand.Rand, killed *atomic.Int64, environment ...string) {
	t.Helper()
	for {
		steps := 0
		if killed.Load() < kills {
			steps = 1 + random.IntN(mostSteps)
		}
		child := exec.CommandContext(ctx, os.Args[0], "-test.run="+patternOf(t.Name()))
		child.Env = append(append(os.Environ(), environment...), fmt.Sprint(stepsVariable, "=", steps))
		_, err := child.StdinPipe() // it is closed when this process dies
		if !assert.NoError(t, err) {
			return
		}
		out, err := child.CombinedOutput()
		if ctx.Err() != nil {
			return
		}
		if !bytes.Contains(out, []byte(lastWords)) || bytes.Contains(out, []byte("DATA RACE")) {
			t.Errorf("a consumer has ended by itself: %v\n%s", err, out)
			return
		}
		killed.Add(1)
	}
}

// patternOf returns the value of -test.run that selects one test.
func patternOf(test string) string {
	return "^" + strings.ReplaceAll(regexp.QuoteMeta(test), "/", "$/^") + "$"
}

// exitWithParent ends this process when its standard input is closed, so that it does not outlive the test.
func exitWithParent() {
	_, _ = io.Copy(io.Discard, os.Stdin)
	os.Exit(1)
}

const lastWords = "brokerrun: this process is killed now"

// consume is a consumer's process. It never returns, unless it fails.
func consume(t *testing.T, b Broker, file string) {
	t.Helper()
	go exitWithParent()
	steps, err := strconv.ParseInt(os.Getenv(stepsVariable), 10, 64)
	require.NoError(t, err)
	db := open(t, file)
	source, publisher := b.Join(t, os.Getenv(addressVariable))
	var handled atomic.Int64
	ended := make(chan error, 2)
	go func() {
		ended <- relay.New(db, publisher, relay.Options{Lease: 2 * time.Second, Logger: slog.Default()}).Run(t.Context())
	}()
	go func() {
		ended <- ack.Once(t.Context(), source, db, "place", func(ctx context.Context, tx *sqlite.Tx, m ack.Message) (bool, error) {
			if handled.Add(1) == steps {
				go killThisProcess() // before, during or after the commit
			}
			return true, place(ctx, tx, m)
		}, ack.Options{})
	}()
	require.NoError(t, <-ended)
}

func place(ctx context.Context, tx *sqlite.Tx, m ack.Message) error {
	if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO orders VALUES (?)", m.Key); err != nil {
		return err
	}
	return relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: m.Key, Payload: m.Payload})
}

func killThisProcess() {
	fmt.Fprintln(os.Stderr, lastWords)
	if self, err := os.FindProcess(os.Getpid()); err == nil {
		_ = self.Kill()
	}
}
