package chaos

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A kind is a kind of work.
type kind string

// Callers send these, and repeat each item until it is acknowledged.
const (
	messages kind = "messages"
	commits  kind = "commits"
	appends  kind = "appends"
	bookings kind = "bookings" // through a gate, with an effect in the database
	charges  kind = "charges"  // through a gate, with an effect elsewhere
)

// Runners do these, as a consequence.
const (
	jobs         kind = "jobs"         // of messages
	transfers    kind = "transfers"    // of commits, by a relay into the database
	publications kind = "publications" // of commits, by a relay to somewhere else
	observations kind = "observations" // of appends
)

var allKinds = []kind{messages, commits, appends, bookings, charges, jobs, transfers, publications, observations}

// A load is the callers and runners of two services, and what they were told.
type load struct {
	t        *testing.T
	form     form
	services [2]*service
	witness  *service // has no runners, and knows only the router that is killed
	provider provider
	receiver receiver

	isRushing   atomic.Bool  // callers make no pauses
	isFinishing atomic.Bool  // callers begin no new items
	deliveries  atomic.Int64 // that have begun
	callers     sync.WaitGroup
	runners     sync.WaitGroup
	ctx         context.Context // ends them both
	stop        context.CancelFunc

	mu           sync.Mutex
	lastNumber   map[kind]int
	acknowledged map[kind][]string
	progress     map[kind]int                 // acknowledgments, or calls of a runner's handler
	slowest      time.Duration                // from an item's first delivery to its acknowledgment
	positions    map[string]map[uint64]string // for each owner, the commit that was told a position
	complaints   map[string]int               // errors that callers got, and what runners have logged
}

func startLoad(t *testing.T, f form, uri, witnessURI string) *load {
	t.Helper()
	l := &load{
		t: t, form: f,
		lastNumber: map[kind]int{}, acknowledged: map[kind][]string{}, progress: map[kind]int{},
		positions: map[string]map[uint64]string{}, complaints: map[string]int{},
	}
	l.ctx, l.stop = context.WithCancel(context.Background())
	for i := range l.services {
		l.services[i] = newService(l, openStore(t, uri))
	}
	l.witness = newService(l, openStore(t, witnessURI))
	t.Cleanup(l.halt)
	for i, s := range l.services {
		s.startRunners()
		for range f.messageCallers {
			l.startCaller(i, messages, 0, (*service).sendMessage)
		}
		l.startCaller(i, commits, f.pause, (*service).commit)
		l.startCaller(i, appends, f.pause, (*service).appendEvent)
		l.startCaller(i, bookings, f.pause, (*service).book)
		l.startCaller(i, charges, f.pause, (*service).charge)
	}
	return l
}

// openStore returns a store with its own client and the default options.
func openStore(t *testing.T, uri string) *mongo.Store {
	t.Helper()
	db, err := mongo.Open(t.Context(), uri, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// An item is one delivery of a piece of work.
type item struct {
	number   int
	delivery int // 1 for the first
}

func (i item) id() string { return fmt.Sprintf("%07d", i.number) }

// A sender makes one delivery. Nil acknowledges the item.
type sender func(s *service, ctx context.Context, i item) error

func (l *load) startCaller(home int, k kind, pause time.Duration, send sender) {
	l.callers.Go(func() {
		for !l.isFinishing.Load() && l.ctx.Err() == nil {
			l.deliver(home, k, l.nextItem(k), send)
			end := time.Now().Add(pause)
			l.poll(func() bool { return !time.Now().Before(end) || l.isRushing.Load() })
		}
	})
}

// poll is [clusters.Await] for other goroutines than the test's. It gives up when the load is halted.
func (l *load) poll(isDone func() bool) {
	for !isDone() && l.ctx.Err() == nil {
		_ = runner.Sleep(l.ctx, 50*time.Millisecond)
	}
}

func (l *load) nextItem(k kind) item {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastNumber[k]++
	return item{number: l.lastNumber[k]}
}

// deliver sends an item to the services in turn until one acknowledges it, as a broker does. Some
// items come again even then. The others never do, so nothing would mend their loss.
func (l *load) deliver(home int, k kind, i item, send sender) {
	began := time.Now()
	wanted := 1
	if i.number%11 == 0 {
		wanted = 2
	}
	for wanted > 0 {
		s := l.services[(home+i.delivery)%len(l.services)]
		i.delivery++
		l.deliveries.Add(1)
		err := send(s, l.ctx, i)
		switch {
		case l.ctx.Err() != nil:
			return
		case err == nil:
			wanted--
		case mayPass(err):
			assert.NotErrorIs(l.t, err, context.Canceled, "a consumer would take this for its shutdown")
			l.complain(fmt.Sprintf("%s: %T", k, err), err)
			_ = runner.Sleep(l.ctx, 200*time.Millisecond)
		default:
			l.t.Errorf("%s %s: an error that says not to try again: %T: %v", k, i.id(), err, err)
			return
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acknowledged[k] = append(l.acknowledged[k], i.id())
	l.progress[k]++
	l.slowest = max(l.slowest, time.Since(began))
}

func mayPass(err error) bool {
	return errors.Is(err, countersign.ErrRetryable) || errors.Is(err, countersign.ErrUnknownOutcome) || errors.Is(err, countersign.ErrConflict)
}

// startRunner fails the test if run returns before the load is halted.
func (l *load) startRunner(k kind, run func(context.Context) error) {
	l.runners.Go(func() {
		err := run(l.ctx)
		if l.ctx.Err() == nil {
			l.t.Errorf("a runner of %s has ended: %v", k, err)
		}
	})
}

func (l *load) halt() {
	l.stop()
	l.callers.Wait()
	l.runners.Wait()
}

func (l *load) advance(k kind) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.progress[k]++
}

func (l *load) progressSoFar() map[kind]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.progress)
}

// awaitEveryKind returns when work of each kind was done since the call.
func (l *load) awaitEveryKind() {
	l.t.Helper()
	before := l.progressSoFar()
	for _, k := range allKinds {
		clusters.Await(l.t, "more "+string(k), func() bool { return l.progressSoFar()[k] > before[k] })
	}
}

// awaitMessages waits for as long as messages are acknowledged.
func (l *load) awaitMessages(count int) {
	l.t.Helper()
	for done := l.progressSoFar()[messages]; done < count; done = l.progressSoFar()[messages] {
		clusters.Await(l.t, "more messages", func() bool { return l.progressSoFar()[messages] > done })
	}
}

// takeSlowest returns the longest time that an item took, of those acknowledged since the last call.
func (l *load) takeSlowest() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	slowest := l.slowest
	l.slowest = 0
	return slowest
}

func (l *load) complain(text string, cause any) {
	if *logsErrors {
		l.t.Logf("%s %s: %v", time.Now().Format(time.TimeOnly), text, cause)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.complaints[text]++
}

// A complaintLog is a [slog.Handler] that counts the warnings and errors of runners.
type complaintLog struct{ *load }

func (complaintLog) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }
func (c complaintLog) WithAttrs([]slog.Attr) slog.Handler             { return c }
func (c complaintLog) WithGroup(string) slog.Handler                  { return c }

func (c complaintLog) Handle(_ context.Context, r slog.Record) error {
	c.complain(r.Level.String()+" "+r.Message, slices.Collect(r.Attrs))
	return nil
}
