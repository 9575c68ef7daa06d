package client_test

import (
	"context"
	"log/slog"
	"net/http"
	"path"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store/memory"
)

const (
	token   = "a-secret-token-of-the-tests"
	address = "http://jobs.test"

	tenantToken = "a-token-of-the-default-queue"
)

var (
	quiet   = slog.New(slog.DiscardHandler)
	invoice = occurrence.Define[int]("invoice", occurrence.JobOptions{})
)

// A world is a store with a server, and a client on a network of its own, in a synctest bubble.
type world struct {
	t       *testing.T
	db      *memory.Store
	server  *server
	net     *network
	options remote.ClientOptions
	client  *remote.Client
}

// inWorld runs a test with the default protocol.
func inWorld(t *testing.T, test func(t *testing.T, w *world)) {
	t.Helper()
	inWorldWith(t, remote.ClientOptions{}, test)
}

// inWorlds runs a test over HTTP/1.1 and over HTTP/2.
func inWorlds(t *testing.T, test func(t *testing.T, w *world)) {
	t.Helper()
	t.Run("json", func(t *testing.T) { inWorldWith(t, remote.ClientOptions{JSON: true}, test) })
	t.Run("grpc", func(t *testing.T) { inWorldWith(t, remote.ClientOptions{GRPC: true}, test) })
}

func inWorldWith(t *testing.T, o remote.ClientOptions, test func(t *testing.T, w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		o.Token = token
		w := &world{t: t, db: memory.New(), net: &network{}, options: o}
		t.Cleanup(func() {
			w.net.reset()
			time.Sleep(time.Minute) // for the pieces on the network
			_ = w.db.Close()
		})
		w.server = w.serve(w.db)
		w.net.target.Store(w.server.listener)
		w.client = w.newClient(&http.Client{Transport: w.transport()}, address, o)
		test(t, w)
	})
}

func (w *world) transport() *http.Transport { return &http.Transport{DialContext: w.net.dial} }

func (w *world) newClient(httpClient *http.Client, url string, o remote.ClientOptions) *remote.Client {
	c := remote.NewClient(httpClient, url, o)
	w.t.Cleanup(func() { _ = c.Close() })
	return c
}

// A middleware stands before the handler for one kind of call.
type middleware func(w http.ResponseWriter, r *http.Request, next http.Handler)

type server struct {
	listener *pipeListener
	handler  http.Handler
	stop     func() // closes the handler, and leaves the connections open

	mu     sync.Mutex
	calls  []string
	before map[string]middleware
}

func (w *world) serve(db remote.Store) *server {
	caller := remote.Caller{
		Name:   "billing",
		Scopes: []countersign.Scope{{EventStore: "default"}},
		Rights: []remote.Right{remote.Record, remote.Work, remote.Define, remote.Append, remote.Read, remote.Register, remote.Operate},
	}
	caller.Rights = append(caller.Rights, remote.SignalFlows, remote.CancelFlows, remote.ReadFlows)
	tenant := remote.Caller{Name: "tenant", Scopes: []countersign.Scope{countersign.DefaultScope()}, Rights: caller.Rights}
	callers := map[string]remote.Caller{token: caller, tenantToken: tenant}
	prefix, handler, err := remote.NewHandler(db, remote.Options{Authenticate: remote.Tokens(callers), Logger: quiet})
	require.NoError(w.t, err)
	mux := http.NewServeMux()
	mux.Handle(prefix, handler)
	mux.Handle("/api"+prefix, http.StripPrefix("/api", handler))
	s := &server{listener: newPipeListener(), handler: mux, stop: func() { _ = handler.Close() }, before: map[string]middleware{}}
	httpServer := &http.Server{Protocols: &http.Protocols{}, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)}
	httpServer.Protocols.SetHTTP1(true)
	httpServer.Protocols.SetUnencryptedHTTP2(true)
	httpServer.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := path.Base(r.URL.Path)
		s.mu.Lock()
		s.calls = append(s.calls, name)
		before := s.before[name]
		s.mu.Unlock()
		if before == nil {
			mux.ServeHTTP(w, r)
			return
		}
		before(w, r, mux)
	})
	go func() { _ = httpServer.Serve(s.listener) }()
	w.t.Cleanup(func() {
		handler.Close()
		_ = httpServer.Close()
	})
	return s
}

// serveWithoutCapabilities leads the client to a server that advertises nothing.
func (w *world) serveWithoutCapabilities() *server {
	s := w.serve(w.db)
	s.intercept("ReadCapabilities", func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		w.Header().Set("Content-Type", r.Header.Get("Content-Type")) // an empty body is an empty message
	})
	w.net.target.Store(s.listener)
	return s
}

// intercept sets the middleware of a call. Nil removes it.
func (s *server) intercept(call string, m middleware) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.before[call] = m
}

func (s *server) seen() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.calls)
}

func (s *server) count(call string) int {
	return len(slices.DeleteFunc(s.seen(), func(name string) bool { return name != call }))
}

// lateWriter holds each piece of a response back until a channel is closed.
type lateWriter struct {
	http.ResponseWriter
	until <-chan struct{}
}

func (w lateWriter) Write(p []byte) (int, error) {
	<-w.until
	return w.ResponseWriter.Write(p)
}

func (w lateWriter) Flush() { _ = http.NewResponseController(w.ResponseWriter).Flush() }

// holdReplies lets the server carry out the calls of a kind, and holds their responses back until release is called.
func (w *world) holdReplies(call string) (release func()) {
	until := make(chan struct{})
	w.server.intercept(call, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		next.ServeHTTP(lateWriter{w, until}, r)
	})
	release = sync.OnceFunc(func() { close(until) })
	w.t.Cleanup(release)
	return release
}

func fail(status int) middleware {
	return func(w http.ResponseWriter, _ *http.Request, _ http.Handler) { w.WriteHeader(status) }
}

func (w *world) record(job *occurrence.Job[int], id string) {
	w.t.Helper()
	_, err := job.Record(w.t.Context(), w.db, 1, &occurrence.RecordOptions{ID: id})
	require.NoError(w.t, err)
}

func (w *world) read(job *occurrence.Job[int], id string) occurrence.Occurrence {
	w.t.Helper()
	status, err := job.Ref(id).Read(w.t.Context(), w.db)
	require.NoError(w.t, err)
	return status.Occurrence
}

func newWorker(q occurrence.Queue) *occurrence.Worker {
	return occurrence.NewWorker(q, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: quiet})
}

// work runs a worker until stop is called or the test ends, and returns when it has nothing more to do for now.
func (w *world) work(q occurrence.Queue, job *occurrence.Job[int], handle func(ctx context.Context, job occurrence.Claimed) error) (stop func() error) {
	worker := newWorker(q)
	job.Handle(worker, func(ctx context.Context, _ int, job occurrence.Claimed) error { return handle(ctx, job) })
	return w.run(worker.Run)
}

func (w *world) run(run func(context.Context) error) (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	stop = sync.OnceValue(func() error {
		cancel()
		return <-ended
	})
	w.t.Cleanup(func() { _ = stop() })
	pass(100 * time.Millisecond)
	return stop
}

// pass lets the bubble's time pass.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// A watch is a handler that runs until its context ends, and notes what has happened to it.
type watch struct {
	mu      sync.Mutex
	begun   int
	cause   error
	endedAt time.Time
}

func (h *watch) handle(ctx context.Context, _ occurrence.Claimed) error {
	h.mu.Lock()
	h.begun++
	h.mu.Unlock()
	<-ctx.Done()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.cause = context.Cause(ctx)
	h.endedAt = time.Now()
	return ctx.Err()
}

func (h *watch) state() (begun int, endedAt time.Time, cause error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.begun, h.endedAt, h.cause
}

func succeed(context.Context, occurrence.Claimed) error { return nil }
