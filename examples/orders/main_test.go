package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRun(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, run(t.Context(), &out))
	assert.Equal(t, `key-1 {"item":"book","quantity":10}: 201 {"order_id":1,"left":990}
key-1 {"item":"book","quantity":10}: 201 {"order_id":1,"left":990}
key-1 {"item":"book","quantity":20}: 422 this Idempotency-Key belongs to another order
key-2 {"item":"book","quantity":5000}: 409 not enough in stock
key-2 {"item":"book","quantity":5000}: 409 not enough in stock
message-1: ack, order 2, 989 left
message-1: ack, order 2, 989 left
`, out.String())
}

func TestFailures(t *testing.T) {
	const valid = `{"item":"book","quantity":1}`
	s := service{openShop(t, filepath.Join(t.TempDir(), "shop.db"))}
	post := func(key, body string) string {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/orders", strings.NewReader(body))
		r.Header.Set("Idempotency-Key", key)
		w := httptest.NewRecorder()
		s.handlePost(w, r)
		return fmt.Sprint(w.Code, " ", w.Body)
	}
	deliver := func(id, body string) string {
		_, action := s.handleDelivery(t.Context(), id, []byte(body))
		return action
	}
	const malformed = "400 send an Idempotency-Key, and a JSON body with item and quantity\n"
	assert.Equal(t, malformed, post("", valid))
	assert.Equal(t, malformed, post(strings.Repeat("k", 1000), valid))
	assert.Equal(t, malformed, post("key", "{"))
	assert.Equal(t, malformed, post("key", `{"item":"book","quantity":-1}`))
	assert.Equal(t, "400 can't read the body\n", post("key", strings.Repeat(" ", 1<<17)))

	assert.Equal(t, "dead-letter", deliver("message", "{"))
	assert.Equal(t, "ack", deliver("message", valid))
	assert.Equal(t, "dead-letter", deliver("message", `{"item":"book","quantity":2}`), "the ID has another body")
	assert.Equal(t, "ack", deliver("too large", `{"item":"book","quantity":5000}`), "refused for good")

	require.NoError(t, s.db.Close())
	assert.Equal(t, "503 try again\n", post("key", valid))
	assert.Equal(t, "requeue", deliver("message", valid))
}

// TestKilledConsumers delivers every message several times to processes that are
// killed while they handle one. A message that was not acknowledged is delivered again.
func TestKilledConsumers(t *testing.T) {
	const (
		messages   = 300
		deliveries = 4 * messages
		consumers  = 4
	)
	path := filepath.Join(t.TempDir(), "shop.db")
	db := openShop(t, path)
	b := broker{queue: make(chan string, deliveries), answers: map[string]string{}}
	b.unacknowledged.Store(deliveries)
	for i := range deliveries {
		n := i / 2 % messages // twice at the same time, and twice again later
		b.queue <- fmt.Sprintf(`message-%d {"item":"book","quantity":%d}`, n, 1+n%3)
	}
	var wg sync.WaitGroup
	for consumer := range uint64(consumers) {
		random := rand.New(rand.NewPCG(1, consumer))
		wg.Go(func() {
			for b.unacknowledged.Load() > 0 && !t.Failed() {
				b.deliverAndKill(t, path, random)
			}
		})
	}
	wg.Wait()
	require.Zero(t, b.unacknowledged.Load())
	assert.Positive(t, b.kills.Load())
	assert.Len(t, b.answers, messages)

	var orders, left int
	require.NoError(t, db.DB().QueryRowContext(t.Context(), "SELECT (SELECT count(*) FROM orders), quantity FROM stock").Scan(&orders, &left))
	assert.Equal(t, messages, orders)
	assert.Equal(t, 1000-messages*(1+2+3)/3, left)
}

type broker struct {
	queue          chan string // closed when everything is acknowledged
	unacknowledged atomic.Int64
	kills          atomic.Int64

	mu      sync.Mutex
	answers map[string]string // the first one to each message
}

// deliverAndKill starts a consumer process, delivers messages to it, and kills it
// during one of them.
func (b *broker) deliverAndKill(t *testing.T, path string, random *rand.Rand) {
	self, err := os.Executable()
	if !assert.NoError(t, err) {
		return
	}
	cmd := exec.CommandContext(t.Context(), self)
	cmd.Env = append(os.Environ(), consumerEnv+"="+path)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	assert.NoError(t, err)
	out, err := cmd.StdoutPipe()
	assert.NoError(t, err)
	if !assert.NoError(t, cmd.Start()) {
		return
	}
	killed := false
	answers := bufio.NewScanner(out)
	last := 1 + random.IntN(60)
	for n := 1; ; n++ {
		message, open := <-b.queue
		if !open {
			break
		}
		_, _ = fmt.Fprintln(in, message) // if the process is dead, there is no answer
		if n == last {
			time.Sleep(time.Duration(random.Int64N(int64(time.Millisecond)))) // varies the step at which it dies
			killed = cmd.Process.Kill() == nil
		}
		if !answers.Scan() {
			b.queue <- message
			break
		}
		b.settle(t, message, answers.Text())
	}
	_ = in.Close()
	if err := cmd.Wait(); killed {
		b.kills.Add(1)
	} else {
		assert.NoError(t, err)
	}
}

// settle does what the consumer said about a message.
func (b *broker) settle(t *testing.T, message, answer string) {
	if answer == "requeue" {
		b.queue <- message
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if first, ok := b.answers[message]; ok {
		assert.Equal(t, first, answer, message)
	}
	b.answers[message] = answer
	if b.unacknowledged.Add(-1) == 0 {
		close(b.queue)
	}
}

// consumerEnv is set in a consumer process. It is the path of the database.
const consumerEnv = "ORDERS_TEST_CONSUMER"

func TestMain(m *testing.M) {
	if path := os.Getenv(consumerEnv); path != "" {
		consume(context.Background(), path)
		return
	}
	m.Run()
}

// consume handles the messages on the standard input, a line each.
func consume(ctx context.Context, path string) {
	db, err := sqlite.Open(ctx, path, &sqlite.Options{BusyTimeout: time.Minute})
	if err != nil {
		log.Fatal(err)
	}
	s := service{db}
	for messages := bufio.NewScanner(os.Stdin); messages.Scan(); {
		id, body, _ := strings.Cut(messages.Text(), " ")
		if c, action := s.handleDelivery(ctx, id, []byte(body)); action == "requeue" {
			fmt.Println(action)
		} else {
			fmt.Println(action, c.OrderID, c.Left)
		}
	}
}

func openShop(t *testing.T, path string) *sqlite.Store {
	db, err := sqlite.Open(t.Context(), path, nil)
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	_, err = db.DB().ExecContext(t.Context(), schema)
	require.NoError(t, err)
	return db
}
