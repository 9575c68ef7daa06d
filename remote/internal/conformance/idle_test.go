package conformance

import (
	"context"
	"net"
	"net/http"
	"path"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/statements"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// patience is a time limit that no test reaches.
const patience = time.Minute

// The workers have their streams, and within the counted time each of their claims ends and is sent again.
func TestThousandIdleWorkersCostNoMoreThanTen(t *testing.T) {
	few := statementsOfIdleWorkers(t, 10)
	many := statementsOfIdleWorkers(t, 1_000)
	t.Logf("statements in a minute: %d with 10 workers, and %d with 1,000", few, many)
	assert.Positive(t, few)
	assert.LessOrEqual(t, many, few)
}

func statementsOfIdleWorkers(t *testing.T, workers int) (count int64) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		counter := &statements.Counter{Driver: engine.DriverOf(db.Store)}
		var calls tally
		httpClient := serveOnPipes(t, engine.New(pollingDriver{counter}, engine.Options{BusyTimeout: patience}), &calls)

		job := occurrence.Define[int]("job", occurrence.JobOptions{})
		handled := make(chan int, 1)
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		for range workers {
			client := remote.NewClient(httpClient, "http://server.test", remote.ClientOptions{Token: tokenOf("worker")})
			worker := occurrence.NewWorker(client, countersign.DefaultScope(), occurrence.WorkerOptions{})
			job.Handle(worker, func(_ context.Context, n int, _ occurrence.Claimed) error {
				handled <- n
				return nil
			})
			running.Go(func() {
				assert.ErrorIs(t, worker.Run(t.Context()), context.Canceled)
				assert.NoError(t, client.Close())
			})
			time.Sleep(10 * time.Second / time.Duration(workers)) // so their claims don't all end at the same moment
		}
		time.Sleep(2*time.Second + time.Microsecond)

		before := counter.Count()
		claimsBefore := calls.counts()["ClaimOccurrences"]
		time.Sleep(time.Minute)
		count = counter.Count() - before
		assert.Equal(t, workers, calls.counts()["Attend"])
		assert.GreaterOrEqual(t, calls.counts()["ClaimOccurrences"]-claimsBefore, workers)

		// They still look: another process records a job, and tells nobody.
		_, err := job.Record(t.Context(), db, 42, nil)
		require.NoError(t, err)
		time.Sleep(2 * time.Second)
		assert.Len(t, handled, 1)
	})
	return count
}

// A pollingDriver hears nothing of other processes, like a database without notifications.
type pollingDriver struct{ *statements.Counter }

func (d pollingDriver) Watch(ctx context.Context, _ func(string)) (time.Duration, error) {
	return time.Second, d.Writable(ctx)
}

// serveOnPipes starts a server inside of a bubble, and returns the way to it.
func serveOnPipes(t *testing.T, db remote.Store, calls *tally) *http.Client {
	caller := remote.Caller{Name: "worker", Scopes: []countersign.Scope{countersign.DefaultScope()}, Rights: allRights}
	_, handler, err := remote.NewHandler(db, remote.Options{Authenticate: remote.Tokens(map[string]remote.Caller{tokenOf("worker"): caller})})
	require.NoError(t, err)
	server := &http.Server{ReadHeaderTimeout: patience, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		calls.add(path.Base(r.URL.Path), 1)
		handler.ServeHTTP(w, r)
	})}
	listener := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() {
		handler.Close()
		assert.NoError(t, server.Close())
	})
	return &http.Client{Transport: &http.Transport{DialContext: listener.dial}}
}

type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case l.conns <- server:
		return client, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	close(l.closed)
	return nil
}

func (*pipeListener) Addr() net.Addr { return &net.TCPAddr{} }
