package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/http"
	"runtime/debug"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/logging"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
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

// Store is what every server needs.
type Store interface {
	occurrence.Queue
	trigger.Store
}

type operationsStore interface {
	ObserveOccurrences(ctx context.Context, req occurrence.ObserveOccurrences) iter.Seq2[occurrence.Snapshot, error]
	RetryQuarantined(ctx context.Context, req occurrence.RetryQuarantined) (occurrence.Settled, error)
	CancelOccurrence(ctx context.Context, req occurrence.CancelOccurrence) (occurrence.Settled, error)
}

type eventStore interface {
	RegisterEventTypes(ctx context.Context, req eventlog.RegisterEventTypes) (eventlog.Registered, error)
	AppendEvents(ctx context.Context, req eventlog.AppendEvents) (eventlog.Appended, error)
	ReadEvents(ctx context.Context, req eventlog.ReadEvents) (eventlog.Page, error)
}

// A backend is a store with its optional parts, which are nil if it lacks them.
type backend struct {
	Store
	operations operationsStore
	events     eventStore
	receipts   receipt.Store
	limits     occurrence.LimitConfigurer
	transactor store.Transactor
	schedules  occurrence.Schedules
	workers    registry.Workers
}

// backendOf finds the parts of a store.
func backendOf(db Store) backend {
	b := backend{Store: db}
	b.operations, _ = db.(operationsStore)
	b.events, _ = db.(eventStore)
	b.receipts, _ = db.(receipt.Store)
	b.limits, _ = db.(occurrence.LimitConfigurer)
	b.schedules, _ = db.(occurrence.Schedules)
	if store.CapabilitiesOf(db).Transactions {
		b.transactor, _ = db.(store.Transactor)
	}
	b.workers, _ = port.WorkersOf(db)
	return b
}

// A capability is a group of calls that a server can lack.
type capability string

const (
	occurrences        capability = "occurrences"
	operations         capability = "operations"
	attendance         capability = "attendance"
	recovery           capability = "recovery"
	attendedClaims     capability = "attended-claims"
	events             capability = "events"
	effectReceipts     capability = "effect-receipts"
	namedLimits        capability = "limits"
	limitConfiguration capability = "limit-configuration"
	schedules          capability = "schedules"
	flows              capability = "flows"
)

var allCapabilities = []capability{
	occurrences, operations, attendance, recovery, attendedClaims, events, effectReceipts, namedLimits, limitConfiguration,
	schedules, flows,
}

func (b backend) has(c capability) bool {
	switch c {
	case operations:
		return b.operations != nil
	case attendance, recovery, attendedClaims:
		return b.workers != nil
	case events:
		return b.events != nil
	case effectReceipts:
		return b.receipts != nil
	case limitConfiguration:
		return b.limits != nil
	case schedules:
		return b.schedules != nil
	default:
		return true
	}
}

// require returns a [*store.UnsupportedError] if the store lacks a capability.
func (b backend) require(c capability) error {
	if !b.has(c) {
		return &store.UnsupportedError{Capability: string(c)}
	}
	return nil
}

func (c *call) readCapabilities(context.Context, *pb.ReadCapabilitiesRequest) (*pb.ReadCapabilitiesResponse, error) {
	caller := c.caller()
	res := &pb.ReadCapabilitiesResponse{Caller: caller.Name}
	for _, offered := range allCapabilities {
		// A worker that is offered Attend waits for its first message, which would never leave a buffer.
		isUsable := offered != attendance || c.response.canFlush()
		if isUsable && c.db.has(offered) {
			res.Capabilities = append(res.Capabilities, string(offered))
		}
	}
	for _, scope := range caller.Scopes {
		if scope != (countersign.Scope{}) && valid.QueueOrStore(scope) == nil {
			res.Scopes = append(res.Scopes, wire.EncodeScope(scope))
		}
	}
	for _, right := range allRights {
		if caller.has(right) {
			res.Rights = append(res.Rights, string(right))
		}
	}
	return res, nil
}
