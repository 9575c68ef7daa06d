package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// patience only ends a test that hangs.
const patience = 5 * time.Minute

func TestMain(m *testing.M) {
	switch {
	case len(os.Args) == 3 && strings.HasPrefix(os.Args[1], "nats://"):
		main()
	case len(os.Args) == 4 && os.Args[1] == "chaos":
		fmt.Fprintln(os.Stderr, gates(context.Background(), os.Args[2], os.Args[3]))
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// startServer starts a server with JetStream in this process. Port -1 is any free port.
func startServer(folder string, port int) *server.Server {
	s, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: port, JetStream: true, StoreDir: folder, NoLog: true, NoSigs: true})
	if err != nil {
		panic(err)
	}
	s.Start()
	if !s.ReadyForConnections(patience) {
		panic("the server did not start")
	}
	return s
}

// connect returns a client that survives restarts, with a stream for orders.
func connect(t *testing.T, s *server.Server) (*nats.Conn, jetstream.JetStream, jetstream.Stream) {
	t.Helper()
	nc, err := nats.Connect(s.ClientURL(), nats.Timeout(patience), nats.MaxReconnects(-1), nats.ReconnectWait(20*time.Millisecond))
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(patience))
	require.NoError(t, err)
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders.>"}})
	require.NoError(t, err)
	return nc, js, stream
}

// rounds publishes messages in several rounds. In each one it runs this program in two processes, and kills them when the first
// of its messages has been handled. After the last round they run until all messages have been.
func rounds(t *testing.T, total int, publish func(n int), handled func() int, args ...string) {
	t.Helper()
	const count = 8
	// Late evidence can reopen a message just before the last kill. Then another round follows.
	for round := 0; !t.Failed() && (round <= count || handled() < total); round++ {
		began := time.Now()
		before := handled()
		want := before + 1
		if round >= count {
			want = total
		}
		for n := total * round / count; n < total*min(round+1, count)/count; n++ {
			publish(n)
		}
		ctx, kill := context.WithCancel(t.Context())
		var processes sync.WaitGroup
		for range 2 {
			processes.Go(func() { runUntilKilled(ctx, t, args) })
		}
		for !t.Failed() && handled() < min(want, total) && assert.Less(t, time.Since(began), patience, "the processes are not done") {
			time.Sleep(5 * time.Millisecond)
		}
		kill()
		processes.Wait()
	}
}

// runUntilKilled runs this program until ctx ends. If the broker or the database is slow at its
// start, the program gives up. Then it is started again, as a supervisor would do.
func runUntilKilled(ctx context.Context, t *testing.T, args []string) {
	t.Helper()
	for ctx.Err() == nil {
		out, err := exec.CommandContext(ctx, os.Args[0], args...).CombinedOutput() //nolint:gosec // this program
		if ctx.Err() == nil && !assert.Regexp(t, "i/o timeout|deadline exceeded|busy", string(out), "it ended by itself: %v", err) {
			return
		}
	}
}

// However often the consumer is killed, each order is placed once, and announced.
func TestKilledConsumersPlaceEachOrderOnce(t *testing.T) {
	t.Parallel()
	const orders = 300
	s := startServer(t.TempDir(), -1)
	defer s.Shutdown()
	_, js, stream := connect(t, s)
	announced := func() int {
		info, err := stream.Info(t.Context(), jetstream.WithSubjectFilter("orders.placed"))
		require.NoError(t, err)
		return int(info.State.Subjects["orders.placed"]) //nolint:gosec // it is small
	}
	file := filepath.Join(t.TempDir(), "orders.db")
	rounds(t, orders, func(n int) {
		_, err := js.Publish(t.Context(), "orders.new", fmt.Appendf(nil, "order %d", n), jetstream.WithMsgID(fmt.Sprint("order-", n)))
		require.NoError(t, err)
	}, announced, s.ClientURL(), file)
	assert.Equal(t, orders, announced(), "the stream removes what is announced twice")

	db, err := sqlite.Open(t.Context(), file, nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	for n := range orders {
		r, err := db.GetEvidence(t.Context(), fmt.Sprint("shop/orders:order-", n))
		require.NoError(t, err)
		assert.Equal(t, fmt.Sprintf("order-%d@1", n), r.Evidence, "%+v", r)
	}
}

// A provider carries out calls, and often drops its reply.
type provider struct {
	mu      sync.Mutex
	keys    map[string]bool // idempotency keys of charges
	effects map[string]int  // by message
	random  *rand.Rand
	http    *httptest.Server
}

func newProvider() *provider {
	p := &provider{keys: map[string]bool{}, effects: map[string]int{}, random: rand.New(rand.NewPCG(1, 2))}
	p.http = httptest.NewServer(p)
	return p
}

// ServeHTTP takes "POST /charge/message?key=…", "GET /charge/message" and "POST /letter/message".
func (p *provider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	key := r.URL.Query().Get("key")
	if r.Method == http.MethodPost && (key == "" || !p.keys[key]) {
		p.effects[r.URL.Path]++
		p.keys[key] = key != ""
	}
	switch {
	case p.random.IntN(10) == 0:
		panic(http.ErrAbortHandler) // the connection is lost
	case p.effects[r.URL.Path] == 0:
		w.WriteHeader(http.StatusNotFound)
	}
}

func (p *provider) count(path string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.effects[path]
}

// call returns whether the provider knows the effect.
func call(ctx context.Context, method, address string) (bool, error) {
	req, err := http.NewRequestWithContext(ctx, method, address, nil)
	if err != nil {
		return false, ack.Never(err)
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return false, err
	}
	return res.StatusCode == http.StatusOK, res.Body.Close()
}

// gates runs a gate for charges, which can be looked up, and one for letters, which can't.
func gates(ctx context.Context, place, file string) error {
	address, provider, _ := strings.Cut(place, ",")
	db, err := sqlite.Open(ctx, file, &sqlite.Options{BusyTimeout: time.Minute})
	if err != nil {
		return err
	}
	nc, err := nats.Connect(address, nats.MaxReconnects(-1), nats.RetryOnFailedConnect(true), nats.ReconnectWait(20*time.Millisecond))
	if err != nil {
		return err
	}
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	ended := make(chan error)
	for _, kind := range []string{"charge", "letter"} {
		c := ack.Contract{
			Version: 1, OperationScope: kind, RequiredEffect: "the provider has done it once", Effect: ack.ExternalWithoutLookup, EvidenceSource: "the provider", Reviewer: "the test", Confirms: true,
			Lease: ack.LeasePolicy{Length: time.Second}, Retry: ack.RetryPolicy{AttemptLimit: 50, First: 10 * time.Millisecond, Longest: 100 * time.Millisecond}, Retention: ack.Retention{Redelivery: time.Hour, Evidence: time.Hour},
		}
		if kind == "charge" {
			c.Effect, c.Reviewer = ack.ExternalWithKey, ""
			c.Lookup = func(ctx context.Context, r ack.Record) (ack.Finding, error) {
				id := strings.Replace(r.Key, ":", "/", 1)
				known, err := call(ctx, http.MethodGet, provider+"/"+id)
				if err != nil || !known {
					return ack.Finding{Absent: err == nil}, err
				}
				return ack.Finding{Evidence: id}, nil
			}
		}
		go func() {
			consumer, err := js.Consumer(ctx, "orders", kind)
			for err != nil {
				time.Sleep(50 * time.Millisecond) // the server is being started again
				consumer, err = js.Consumer(ctx, "orders", kind)
			}
			gate, err := ack.NewGate(db, c, ack.Options{Concurrency: 32})
			if err != nil {
				ended <- err
				return
			}
			ended <- gate.Run(ctx, natsjetstream.Source(consumer, natsjetstream.SourceOptions{}), func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
				query := ""
				if kind == "charge" {
					query = "?key=" + a.ProviderKey
				}
				_, err := call(ctx, http.MethodPost, provider+"/"+kind+"/"+a.Key+query)
				return ack.Evidence{ID: kind + "/" + a.Key}, err
			})
		}()
	}
	return errors.Join(<-ended, <-ended)
}

// isProved reports whether the message is acknowledged. If the gate is killed after that, its record can't say that the broker has
// confirmed it.
func isProved(r ack.Record) bool {
	return r.State == ack.Acknowledged || r.State == ack.AcknowledgmentPending
}

// Gates are killed at random, the broker is restarted twice, and the provider drops replies. No effect is lost. None is doubled.
// What nobody can know stays indeterminate. The server's own samples show that no message was acknowledged before its effect.
func TestKilledGatesTellTheTruth(t *testing.T) {
	t.Parallel()
	const total = 1000
	folder := t.TempDir()
	s := startServer(folder, -1)
	defer func() { s.Shutdown() }()
	nc, js, _ := connect(t, s)
	p := newProvider()
	defer p.http.Close()
	var mu sync.Mutex
	paths, early := map[uint64]string{}, 0
	_, err := nc.Subscribe("$JS.EVENT.METRIC.CONSUMER.ACK.>", func(msg *nats.Msg) {
		var sequence uint64
		_, rest, _ := strings.Cut(string(msg.Data), `"stream_seq":`)
		_, _ = fmt.Sscan(strings.TrimSpace(rest), &sequence)
		mu.Lock()
		defer mu.Unlock()
		if path := paths[sequence]; path != "" && p.count(path) == 0 {
			early++
		}
	})
	require.NoError(t, err)
	for _, kind := range []string{"charge", "letter"} {
		_, err := js.CreateConsumer(t.Context(), "orders", jetstream.ConsumerConfig{Durable: kind, FilterSubject: "orders." + kind, AckPolicy: jetstream.AckExplicitPolicy, AckWait: 2 * time.Second, SampleFrequency: "100", MaxAckPending: 10_000})
		require.NoError(t, err)
	}
	file := filepath.Join(t.TempDir(), "evidence.db")
	db, err := sqlite.Open(t.Context(), file, &sqlite.Options{BusyTimeout: time.Minute})
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	states := func() map[string]ack.Record {
		records := map[string]ack.Record{}
		for req := (ack.ListEvidence{Limit: ack.MaxPageLimit}); ; {
			page, err := db.ListEvidence(t.Context(), req)
			require.NoError(t, err)
			for _, r := range page.Records {
				records[r.Key] = r
			}
			if req.After = page.Next; req.After == "" {
				return records
			}
		}
	}
	var all []string
	publish := func(n int) {
		if n == total/3 || n == total*2/3 { // the broker is started again
			address := s.Addr().String()
			s.Shutdown()
			s.WaitForShutdown()
			port, err := strconv.Atoi(address[strings.LastIndex(address, ":")+1:])
			require.NoError(t, err)
			s = startServer(folder, port)
		}
		kind := "charge"
		if n%10 == 0 {
			kind = "letter"
		}
		id := fmt.Sprint("m", n)
		require.Eventually(t, func() bool { // the client connects again
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second) // a request can be lost with the old connection
			defer cancel()
			res, err := js.Publish(ctx, "orders."+kind, []byte(id), jetstream.WithMsgID(id))
			if err != nil {
				return false
			}
			mu.Lock()
			defer mu.Unlock()
			paths[res.Sequence] = "/" + kind + "/" + id
			return true
		}, patience, time.Millisecond)
		all = append(all, kind+"/"+id)
	}
	rounds(t, total, publish, func() (finished int) {
		for _, r := range states() {
			if isProved(r) || r.State == ack.EffectIndeterminate && strings.HasPrefix(r.Key, "letter:") {
				finished++
			}
		}
		charges, err := js.Consumer(t.Context(), "orders", "charge")
		require.NoError(t, err)
		if left := charges.CachedInfo(); finished == total && left.NumPending+uint64(left.NumAckPending) > 0 { //nolint:gosec // it is not negative
			return total - 1
		}
		return finished
	}, "chaos", s.ClientURL()+","+p.http.URL, file)

	records, uncertain := states(), 0
	for _, key := range all {
		effects, r := p.count("/"+key), records[strings.Replace(key, "/", ":", 1)]
		switch {
		case isProved(r):
			assert.Equal(t, 1, effects, "%+v", r)
			assert.Equal(t, key, r.Evidence)
		case r.State == ack.EffectIndeterminate:
			uncertain++
			assert.LessOrEqual(t, effects, 1, "%+v", r)
		default:
			t.Errorf("left is %+v", r)
		}
	}
	mu.Lock()
	defer mu.Unlock()
	assert.Zero(t, early, "messages acknowledged before their effect")
	t.Logf("%d messages; nobody knows about %d letters", total, uncertain)
}
