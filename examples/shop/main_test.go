package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// bank returns a payment provider that charges once for each key: it has a file for each charge. Nobody can pay for three books.
func bank(folder string) chargeFunc {
	return func(_ context.Context, key string, o Order) (bool, error) {
		if o.Quantity == 3 {
			return false, nil
		}
		return true, os.WriteFile(filepath.Join(folder, o.ID+" "+key), nil, 0o600)
	}
}

var nowhere = relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })

func open(t *testing.T, db *sqlite.Store, charge chargeFunc) *shop {
	s, err := newShop(t.Context(), db, charge, nowhere)
	require.NoError(t, err)
	return s
}

// orderBooks returns a request.
func orderBooks(ctx context.Context, url, key string, quantity int) *http.Request {
	r, _ := http.NewRequestWithContext(ctx, http.MethodPost, url+"/orders", strings.NewReader(fmt.Sprintf(`{"item":"book","quantity":%d}`, quantity)))
	r.Header.Set("Idempotency-Key", key)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("X-Forwarded-User", "ann")
	return r
}

func (s *shop) answer(r *http.Request) (status int, body string) {
	w := httptest.NewRecorder()
	s.routes.ServeHTTP(w, r)
	return w.Code, w.Body.String()
}

// mustAnswer returns the body of a response that has this status.
func (s *shop) mustAnswer(t *testing.T, want int, r *http.Request) string {
	t.Helper()
	status, body := s.answer(r)
	require.Equal(t, want, status, body)
	return body
}

// checkSold compares the read model and the stock with the number of books that were sold.
func (s *shop) checkSold(t *testing.T, books int) {
	require.NoError(t, s.sales.CatchUp(t.Context()))
	sales := s.mustAnswer(t, http.StatusOK, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/sales", nil))
	assert.JSONEq(t, fmt.Sprintf(`{"book":{"quantity":%d,"cents":%d}}`, books, books*1999), sales)
	var left int
	require.NoError(t, s.db.DB().QueryRowContext(t.Context(), "SELECT quantity FROM stock").Scan(&left))
	assert.Equal(t, 1000-books, left)
}

func TestOrders(t *testing.T) {
	s := open(t, sqlitetest.New(t).Open(), bank(t.TempDir()))
	for quantity, want := range map[int]int{2: http.StatusCreated, 3: http.StatusCreated, 1001: http.StatusConflict, 0: http.StatusBadRequest} {
		status, body := s.answer(orderBooks(t.Context(), "", strconv.Itoa(quantity), quantity))
		assert.Equal(t, want, status, body)
	}
	assert.Len(t, countersigntest.Work(t, s.worker).Done, 2)
	s.checkSold(t, 2) // the three books that were not paid are back in stock
}

func TestChangesAreAnnouncedOnceAndInOrder(t *testing.T) {
	s := open(t, sqlitetest.New(t).Open(), bank(t.TempDir()))
	for range 2 {
		s.mustAnswer(t, http.StatusCreated, orderBooks(t.Context(), "", "key", 2))
	}
	countersigntest.Work(t, s.worker)
	claimed, err := s.db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "test", Owners: 10})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	var kinds []string
	for _, p := range claimed[0].Publications {
		kinds = append(kinds, p.Effect.Kind)
	}
	assert.Equal(t, []string{"orders.placed", "orders.paid"}, kinds)
}

func TestRetryInAnotherOrder(t *testing.T) {
	s := open(t, sqlitetest.New(t).Open(), bank(t.TempDir()))
	first := s.mustAnswer(t, http.StatusCreated, orderBooks(t.Context(), "", "key", 2))
	retry := orderBooks(t.Context(), "", "key", 2)
	retry.Body = io.NopCloser(strings.NewReader(`{"quantity":2,"item":"book"}`))
	again := s.mustAnswer(t, http.StatusCreated, retry)
	assert.Equal(t, first, again)
	assert.Len(t, countersigntest.Work(t, s.worker).Done, 1)
	s.checkSold(t, 2)
}

func TestFailedCommits(t *testing.T) {
	for _, fault := range []countersigntest.Fault{countersigntest.Unavailable, countersigntest.LostReply, countersigntest.KilledBefore, countersigntest.KilledAfter} {
		test, charge := sqlitetest.New(t), bank(t.TempDir())
		s := open(t, test.Open(), charge)
		test.FailCommits(fault)
		for status := 0; status != http.StatusCreated; {
			if status, _ = s.answer(orderBooks(t.Context(), "", "key", 2)); status != http.StatusCreated {
				s = open(t, test.Open(), charge) // the customer tries again, and another process answers
			}
		}
		countersigntest.Jobs[Order](t, s.db, "charge", 1)

		test.FailCommits(countersigntest.NoFault, fault) // the first commit claims the job
		countersigntest.Work(t, s.worker)
		test.Advance(time.Hour)
		s = open(t, test.Open(), charge)
		countersigntest.Work(t, s.worker)
		s.checkSold(t, 2)
	}
}

func TestRetryAnHourLater(t *testing.T) {
	test := sqlitetest.New(t)
	var keys []string
	s := open(t, test.Open(), func(_ context.Context, key string, _ Order) (bool, error) {
		if keys = append(keys, key); len(keys) == 1 {
			return false, errors.New("the bank is closed")
		}
		return true, nil
	})
	first := s.mustAnswer(t, http.StatusCreated, orderBooks(t.Context(), "", "key", 2))
	assert.Equal(t, "the bank is closed", countersigntest.Work(t, s.worker).Failed[0].LastError)

	test.Advance(time.Hour)
	again := s.mustAnswer(t, http.StatusCreated, orderBooks(t.Context(), "", "key", 2))
	assert.Equal(t, first, again)
	assert.Len(t, countersigntest.Work(t, s.worker).Done, 1)
	assert.Equal(t, keys[0], keys[1], "the bank recognises the second attempt")
	s.checkSold(t, 2)
}

// TestKilledShop kills the shop at random steps, again and again, while customers order books. Nothing is lost, and nothing is doubled.
func TestKilledShop(t *testing.T) {
	const customers, orders = 4, 30
	folder := t.TempDir()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	socket, err := listener.(*net.TCPListener).File() // all processes share it, so customers wait while none is running
	require.NoError(t, err)
	defer socket.Close()

	ctx, stop := context.WithTimeout(t.Context(), 10*time.Minute) // only ends a test that hangs
	defer stop()
	var shopping sync.WaitGroup
	for c := range customers {
		shopping.Go(func() {
			for i := range orders {
				r := orderBooks(ctx, "http://"+listener.Addr().String(), fmt.Sprintf("%d-%d", c, i), 1+i%3)
				assert.Equal(t, send(r), send(r), "the same request gets the same answer")
			}
		})
	}
	go func() {
		shopping.Wait()
		stop()
	}()
	processes := 0
	for ; ctx.Err() == nil; processes++ {
		process := exec.CommandContext(ctx, os.Args[0], "serve", folder, strconv.Itoa(processes)) //nolint:gosec // the test itself
		process.ExtraFiles, process.Stderr = []*os.File{socket}, os.Stderr
		err := process.Run()
		if errors.Is(err, context.Canceled) { // the customers were done before it could start
			continue
		}
		if !assert.ErrorContains(t, err, "killed") {
			stop()
		}
	}
	shopping.Wait()
	assert.Greater(t, processes, 5)

	s, err := openLater(t.Context(), folder, processes, nil)
	require.NoError(t, err)
	defer s.db.Close()
	countersigntest.Work(t, s.worker) // what the last process has left
	s.checkSold(t, customers*orders/3*(1+2))
	charges, err := filepath.Glob(filepath.Join(folder, "* *"))
	require.NoError(t, err)
	assert.Len(t, charges, customers*orders/3*2)
	charged := map[string]bool{}
	for _, charge := range charges {
		order, _, _ := strings.Cut(filepath.Base(charge), " ")
		assert.False(t, charged[order], "order %s was charged twice", order)
		charged[order] = true
	}
}

// send sends a request until it has the answer.
func send(r *http.Request) (o Order) {
	for r.Context().Err() == nil {
		r.Body, _ = r.GetBody()
		res, err := http.DefaultClient.Do(r)
		if err != nil {
			continue
		}
		err = json.NewDecoder(res.Body).Decode(&o)
		res.Body.Close()
		if err == nil && res.StatusCode == http.StatusCreated {
			break
		}
	}
	return o
}

// openLater opens the shop for the n-th process. Its clock is n hours ahead, so the leases of the killed processes have ended.
func openLater(ctx context.Context, folder string, n int, t countersign.Telemetry) (*shop, error) {
	db, err := sqlite.Open(ctx, filepath.Join(folder, "shop.db"), &sqlite.Options{Clock: ahead(n) * ahead(time.Hour), Telemetry: t, BusyTimeout: time.Minute})
	if err == nil { // each kill costs an attempt, so there must be more than usual
		err = occurrence.Configure(ctx, db, occurrence.ConfigureTrigger{Trigger: "charge", AttemptLimit: 1000})
	}
	if err != nil {
		return nil, err
	}
	return newShop(ctx, db, bank(folder), nowhere)
}

type ahead time.Duration

func (a ahead) Now() time.Time { return time.Now().Add(time.Duration(a)) }

// A killer kills its process after some steps. The store tells it when an operation begins and ends.
type killer struct{ steps atomic.Int64 }

func (k *killer) Begin(ctx context.Context, _ countersign.Operation) (context.Context, func(countersign.Result)) {
	k.step()
	return ctx, func(countersign.Result) { k.step() }
}

func (k *killer) Trace(context.Context) string { return "" }

func (k *killer) step() {
	if k.steps.Add(-1) == 0 {
		self, _ := os.FindProcess(os.Getpid())
		_ = self.Kill()
		select {}
	}
}

// TestMain is also the main function of the processes that TestKilledShop starts.
func TestMain(m *testing.M) {
	if len(os.Args) == 4 && os.Args[1] == "serve" {
		n, _ := strconv.Atoi(os.Args[3])
		k := &killer{}
		random := rand.New(rand.NewPCG(1, uint64(n)))
		k.steps.Store(1 + random.Int64N(100))
		s, err := openLater(context.Background(), os.Args[2], n, k)
		if err != nil {
			log.Fatal(err)
		}
		listener, err := net.FileListener(os.NewFile(3, "")) // the first one of ExtraFiles
		if err == nil {
			err = s.run(context.Background(), listener)
		}
		log.Fatal(err)
	}
	m.Run()
}
