package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"net/http"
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
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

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
	countersigntest.Work(t, s.service.Worker) // what the last process has left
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

var nowhere = relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })

// openLater opens the shop for the n-th process. Its clock is n hours ahead, so the leases of the killed processes have ended.
func openLater(ctx context.Context, folder string, n int, t countersign.Telemetry) (*shop, error) {
	db, err := sqlite.Open(ctx, filepath.Join(folder, "shop.db"), &sqlite.Options{Clock: ahead(n) * ahead(time.Hour), Telemetry: t, BusyTimeout: time.Minute})
	if err == nil { // each kill costs an attempt, so there must be more than usual
		err = occurrence.Configure(ctx, db, occurrence.ConfigureTrigger{Trigger: "charge", AttemptLimit: 1000})
	}
	if err != nil {
		return nil, err
	}
	return newShop(ctx, db, bank(folder), logUnsubscribe, app.Options{Publisher: nowhere, Keep: app.Forever})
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
		if err != nil {
			log.Fatal(err)
		}
		s.service.Add(func(context.Context) error { return newServer("", s.routes).Serve(listener) }) // it ends only with a kill
		log.Fatal(s.service.Run(context.Background()))
	}
	m.Run()
}
