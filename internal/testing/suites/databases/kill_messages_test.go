package databases_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// A shop has a table of its own, without a unique key: each handled message adds a row.
type shop struct {
	sell  func(ctx context.Context, message, answer string) (string, error)
	rows  func(ctx context.Context) (answers map[string][]string, err error)
	drop  func(ctx context.Context) error
	close func() error
}

// sell handles a message once. Each attempt has another answer, which is also in its row.
func sell[T once.Tx](db once.Database[T], insert func(ctx context.Context, tx T, message, answer string) error) func(ctx context.Context, message, answer string) (string, error) {
	return func(ctx context.Context, message, answer string) (string, error) {
		return once.Do(ctx, db, once.Message{Handler: "sell", ID: message}, func(ctx context.Context, tx T) (string, error) {
			return answer, insert(ctx, tx, message, answer)
		})
	}
}

func openSQLite(ctx context.Context, path string, busyTimeout time.Duration) (*shop, error) {
	db, err := sqlite.Open(ctx, path, &sqlite.Options{BusyTimeout: busyTimeout})
	if err != nil {
		return nil, err
	}
	_, err = db.DB().ExecContext(ctx, "CREATE TABLE IF NOT EXISTS sales (message TEXT, answer TEXT)")
	return &shop{
		sell: sell(db, func(ctx context.Context, tx *sqlite.Tx, message, answer string) error {
			_, err := tx.SQL.ExecContext(ctx, "INSERT INTO sales VALUES (?, ?)", message, answer)
			return err
		}),
		rows: func(ctx context.Context) (map[string][]string, error) {
			rows, err := db.DB().QueryContext(ctx, "SELECT message, answer FROM sales")
			if err != nil {
				return nil, err
			}
			defer func() { _ = rows.Close() }()
			all := map[string][]string{}
			for rows.Next() {
				var message, answer string
				if err := rows.Scan(&message, &answer); err != nil {
					return nil, err
				}
				all[message] = append(all[message], answer)
			}
			return all, rows.Err()
		},
		drop: func(context.Context) error { return nil }, close: db.Close,
	}, err
}

func openPostgres(ctx context.Context, schema string, busyTimeout time.Duration) (*shop, error) {
	db, err := postgres.Open(ctx, os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN"), &postgres.Options{Schema: schema, BusyTimeout: busyTimeout})
	if err != nil {
		return nil, err
	}
	return &shop{
		sell: sell(db, func(ctx context.Context, tx *postgres.Tx, message, answer string) error {
			_, err := tx.PGX.Exec(ctx, "INSERT INTO "+schema+".sales VALUES ($1, $2)", message, answer)
			return err
		}),
		rows: func(ctx context.Context) (map[string][]string, error) {
			rows, err := db.Pool().Query(ctx, "SELECT message, answer FROM "+schema+".sales")
			if err != nil {
				return nil, err
			}
			defer rows.Close()
			all := map[string][]string{}
			for rows.Next() {
				var message, answer string
				if err := rows.Scan(&message, &answer); err != nil {
					return nil, err
				}
				all[message] = append(all[message], answer)
			}
			return all, rows.Err()
		},
		drop: func(ctx context.Context) error {
			_, err := db.Pool().Exec(ctx, "DROP SCHEMA "+schema+" CASCADE")
			return err
		},
		close: db.Close,
	}, nil
}

func openMongo(ctx context.Context, database string, busyTimeout time.Duration) (*shop, error) {
	db, err := mongo.Open(ctx, os.Getenv("COUNTERSIGN_TEST_MONGO_URI"), &mongo.Options{Database: database, BusyTimeout: busyTimeout})
	if err != nil {
		return nil, err
	}
	sales := db.Database().Collection("sales")
	return &shop{
		sell: sell(db, func(ctx context.Context, _ *mongo.Tx, message, answer string) error {
			_, err := sales.InsertOne(ctx, bson.M{"message": message, "answer": answer})
			return err
		}),
		rows: func(ctx context.Context) (map[string][]string, error) {
			cursor, err := sales.Find(ctx, bson.D{})
			if err != nil {
				return nil, err
			}
			var rows []struct{ Message, Answer string }
			err = cursor.All(ctx, &rows)
			all := map[string][]string{}
			for _, r := range rows {
				all[r.Message] = append(all[r.Message], r.Answer)
			}
			return all, err
		},
		drop: db.Database().Drop, close: db.Close,
	}, nil
}

var backends = map[string]func(ctx context.Context, location string, busyTimeout time.Duration) (*shop, error){
	"sqlite": openSQLite, "postgres": openPostgres, "mongo": openMongo,
}

const (
	deliveries = 4 // of each
	consumers  = 4
	workers    = 8 // of each consumer
	seed       = 1 // of the order of deliveries, and of the kills
)

// countMessages returns the usual count, or eight times as many under make thorough.
func countMessages(usual int) int {
	if tier.IsThorough() {
		return 8 * usual
	}
	return usual
}

// Four processes handle four deliveries of each message, and are killed at random.
// Each message leaves one row, and everybody who was answered got the answer that is in
// that row.
func TestKilledProcessesHandleEachMessageOnce(t *testing.T) {
	t.Parallel()
	name := fmt.Sprintf("once_%x", rand.Uint64())
	t.Run("sqlite", func(t *testing.T) {
		t.Parallel()
		killProcesses(t, "sqlite", filepath.Join(t.TempDir(), "shop.db"), countMessages(250))
	})
	t.Run("postgres", func(t *testing.T) {
		t.Parallel()
		serverenv.Postgres.Address(t)
		killProcesses(t, "postgres", name, countMessages(250))
	})
	t.Run("mongo", func(t *testing.T) {
		t.Parallel()
		serverenv.Mongo.Address(t)
		killProcesses(t, "mongo", name, countMessages(125))
	})
}

func killProcesses(t *testing.T, backend, location string, messages int) {
	s, err := backends[backend](t.Context(), location, patience)
	require.NoError(t, err)
	defer func() {
		require.NoError(t, s.drop(context.Background()))
		require.NoError(t, s.close())
	}()
	if backend == "postgres" {
		createSales(t, location)
	}
	queue := make(chan string, messages*deliveries) // of the broker
	order := rand.New(rand.NewPCG(seed, consumers))
	for range deliveries {
		for _, n := range order.Perm(messages) {
			queue <- strconv.Itoa(n)
		}
	}
	told := make([]sync.Map, messages)
	var left, kills atomic.Int64
	left.Store(int64(messages * deliveries))
	done := make(chan struct{})
	answered := func(message, answer string) {
		n, err := strconv.Atoi(message)
		if assert.NoError(t, err) {
			told[n].Store(answer, true)
		}
		if left.Add(-1) == 0 {
			close(done)
		}
	}
	var wg sync.WaitGroup
	for process := range uint64(consumers) {
		random := rand.New(rand.NewPCG(seed, process))
		wg.Go(func() {
			for !t.Failed() {
				select {
				case <-done:
					return
				default:
					killAfter := 20 + random.IntN(cap(queue)/16)
					if runConsumer(t, backend, location, killAfter, queue, done, answered) {
						kills.Add(1)
					}
				}
			}
		})
	}
	wg.Wait()

	rows, err := s.rows(t.Context())
	require.NoError(t, err)
	assert.Len(t, rows, messages)
	for message, answers := range rows {
		n, err := strconv.Atoi(message)
		require.NoError(t, err)
		var all []string
		told[n].Range(func(answer, _ any) bool { all = append(all, answer.(string)); return true })
		require.Equal(t, answers, all, "message %s: its rows, and what was answered", message)
	}
	assert.Greater(t, kills.Load(), int64(consumers))
	t.Logf("seed %d: %d deliveries, %d processes killed", seed, messages*deliveries, kills.Load())
}

func createSales(t *testing.T, schema string) {
	db, err := postgres.Open(t.Context(), os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN"), &postgres.Options{Schema: schema, BusyTimeout: patience})
	require.NoError(t, err)
	_, err = db.Pool().Exec(t.Context(), "CREATE TABLE "+schema+".sales (message text, answer text)")
	require.NoError(t, err)
	require.NoError(t, db.Close())
}

// runConsumer delivers messages to a process until everything is answered, or until it
// kills the process after killAfter answers. What the process had and did not
// answer goes back to the queue.
func runConsumer(t *testing.T, backend, location string, killAfter int, queue chan string, done <-chan struct{}, answered func(message, answer string)) (killed bool) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestConsumer$", "-test.count=1")
	cmd.Env = append(os.Environ(), "COUNTERSIGN_ONCE_CONSUMER="+backend+" "+location)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if !assert.NoError(t, err) {
		return false
	}
	out, err := cmd.StdoutPipe()
	if !assert.NoError(t, err) || !assert.NoError(t, cmd.Start()) {
		return false
	}
	var mu sync.Mutex
	held := map[string]int{} // deliveries that the process has not answered
	slots, ended := make(chan struct{}, workers), make(chan struct{})
	var feeding sync.WaitGroup
	feeding.Go(func() {
		defer func() { _ = in.Close() }()
		for {
			select {
			case slots <- struct{}{}:
			case <-ended:
				return
			}
			select {
			case message := <-queue:
				mu.Lock()
				held[message]++
				mu.Unlock()
				_, _ = fmt.Fprintln(in, message) // it may be dead already
			case <-done:
				return
			case <-ended:
				return
			}
		}
	})
	// takeBack takes a delivery from what the process holds.
	takeBack := func(message string) bool {
		mu.Lock()
		defer mu.Unlock()
		held[message]--
		return held[message] >= 0
	}
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		message, answer, ok := strings.Cut(lines.Text(), " answer: ")
		if !ok || !takeBack(message) {
			continue // of package testing
		}
		if answer == "" {
			queue <- message
		} else {
			answered(message, answer)
			killAfter--
		}
		<-slots
		if killAfter == 0 && !killed {
			killed = cmd.Process.Kill() == nil // and what it said before is still read
		}
	}
	close(ended)
	feeding.Wait()
	_ = cmd.Wait()
	for message, n := range held {
		for range n {
			queue <- message
		}
	}
	return killed
}

// TestConsumer is the process that runConsumer starts: it handles the messages that it
// reads. Without its variable it has nothing to do.
func TestConsumer(t *testing.T) {
	backend, location, ok := strings.Cut(os.Getenv("COUNTERSIGN_ONCE_CONSUMER"), " ")
	if !ok {
		return
	}
	busyTimeout := patience
	if backend == "mongo" {
		// The server keeps the locks of a killed process for many seconds. A worker gives such a
		// message back, and handles others meanwhile.
		busyTimeout = mongo.DefaultBusyTimeout
	}
	s, err := backends[backend](t.Context(), location, busyTimeout)
	require.NoError(t, err)
	received := make(chan string)
	var wg sync.WaitGroup
	var say sync.Mutex
	for range workers {
		wg.Go(func() {
			for message := range received {
				answer, err := s.sell(t.Context(), message, fmt.Sprintf("answer-%x", rand.Uint64()))
				if !once.AckSafe(err) {
					answer = "" // deliver it again
				}
				say.Lock()
				fmt.Printf("%s answer: %s\n", message, answer)
				say.Unlock()
			}
		})
	}
	lines := bufio.NewReader(os.Stdin)
	for {
		line, err := lines.ReadString('\n')
		if err == io.EOF {
			break
		}
		require.NoError(t, err)
		received <- strings.TrimSpace(line)
	}
	close(received)
	wg.Wait()
	require.NoError(t, s.close())
}
