package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"runtime/debug"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/logging"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/remote/internal/wire"
	"golang.org/x/sync/semaphore"
)

// Options are those of remote.NewHandler, which has checked them.
type Options struct {
	Authenticate func(*http.Request) (Caller, error)
	Logger       *slog.Logger
	MaxStreams   int
	NewJobs      runner.NewJobs // nil unless the server takes them
}

// A Server serves one store. It has no goroutines until it gets calls, except one that takes new jobs.
type Server struct {
	db           backend
	authenticate func(*http.Request) (Caller, error)
	log          *slog.Logger
	routes       routes
	memory       budgets
	refusals     refusalCount
	newJobs      runner.NewJobs
	takingNow    *semaphore.Weighted // one call at a time holds rows of new_jobs in memory

	streams  streamCounts
	hosts    sync.Map // of *http.Server to *host
	tickers  sharedTasks[countersign.Scope, *ticker]
	watchers sharedTasks[string, *watcher] // by event store
	rosters  sharedTasks[struct{}, *roster]
	polls    sharedTasks[*host, *host]

	ctx        context.Context // ends with Close
	cancel     context.CancelFunc
	mu         sync.Mutex // keeps goroutines from starting while Close waits
	background sync.WaitGroup
}

// New returns the server of a store.
func New(db Store, o Options) *Server {
	s := &Server{
		db:           backendOf(db),
		authenticate: o.Authenticate,
		log:          logging.Redacted(o.Logger),
		routes:       newRoutes(),
		memory:       newBudgets(),
		newJobs:      o.NewJobs,
		takingNow:    semaphore.NewWeighted(1),
		streams:      streamCounts{limit: cmp.Or(o.MaxStreams, defaultMaxStreams)},
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	if s.newJobs != nil {
		s.spawn(func() { _ = runner.KeepTakingNewJobs(s.ctx, s.newJobs, s.log) }) // it only says why it has stopped
	}
	return s
}

// Close ends streams and waiting claims, refuses later calls, and waits for the server's own goroutines.
func (s *Server) Close() {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.background.Wait()
}

// spawn runs f in a goroutine that Close waits for. After Close it does nothing.
func (s *Server) spawn(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() == nil {
		s.background.Go(f)
	}
}

// catch calls f, and turns its panic into an error. That has no kind, so a caller learns that the outcome is unknown.
func catch(f func() error) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = &panicError{value: value, stack: debug.Stack()}
		}
	}()
	return f()
}

type panicError struct {
	value any
	stack []byte
}

func (e *panicError) Error() string { return fmt.Sprintf("panic: %v\n%s", e.value, e.stack) }

// concurrently calls f for each index below n, so that the store can commit the requests together. It returns their errors.
func concurrently(n int, f func(i int) error) []error {
	errs := make([]error, n)
	var running sync.WaitGroup
	for i := range n {
		running.Go(func() {
			errs[i] = catch(func() error { return f(i) })
		})
	}
	running.Wait()
	return errs
}

// sleep reports whether the time has passed before ctx has ended.
func sleep(ctx context.Context, d time.Duration) bool {
	return runner.Sleep(ctx, d) == nil && ctx.Err() == nil
}

// logWithheld logs an error whose text the caller is not told. Those that follow from the end of the call are no news.
func (c *call) logWithheld(ctx context.Context, err error) {
	_, isPanic := errors.AsType[*panicError](err)
	if isPanic || (ctx.Err() == nil && wire.IsWithheld(err)) {
		c.log.ErrorContext(ctx, "remote: a call has failed", "call", c.name, "caller", c.caller().Name, "error", err.Error())
	}
}
