package eventlog_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
)

// A link is the connection of one process to a store. It loses requests and replies, delivers
// requests late, and can be cut.
type link struct {
	*memory.Store
	calm *atomic.Bool    // nothing goes wrong any more
	late *sync.WaitGroup // requests that are still under way

	mu   sync.Mutex
	rand *rand.Rand
	cut  time.Time // no request arrives before this time
}

var errLost = errors.New("lost")

func (l *link) draw(n int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rand.IntN(n)
}

// isCut also decides when the connection is cut next.
func (l *link) isCut() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.calm.Load() {
		return false
	}
	if l.rand.IntN(150) == 0 {
		l.cut = time.Now().Add(time.Duration(l.rand.Int64N(int64(3 * lease))))
	}
	return time.Now().Before(l.cut)
}

func send[V any](ctx context.Context, l *link, writes bool, request func(context.Context) (V, error)) (V, error) {
	var none V
	unknown := &eventlog.UnknownOutcomeError{Op: "test", Err: errLost}
	time.Sleep(time.Duration(1 + l.draw(int(time.Millisecond))))
	if l.isCut() {
		<-ctx.Done()
		return none, &store.NotTakenError{Err: ctx.Err()}
	}
	fate := l.draw(60)
	switch {
	case l.calm.Load():
	case fate == 0:
		return none, &store.UnavailableError{Reason: "lost", Err: errLost}
	case fate == 1 && writes:
		_, err := request(ctx)
		if err == nil {
			err = unknown
		}
		return none, err
	case fate == 2 && writes:
		l.late.Go(func() {
			time.Sleep(time.Duration(l.draw(int(2 * lease))))
			_, _ = request(context.WithoutCancel(ctx))
		})
		return none, unknown
	}
	return request(ctx)
}

func (l *link) ReadEvents(ctx context.Context, r eventlog.ReadEvents) (eventlog.Page, error) {
	return send(ctx, l, false, func(ctx context.Context) (eventlog.Page, error) { return l.Store.ReadEvents(ctx, r) })
}

func (l *link) ClaimObserver(ctx context.Context, r eventlog.ClaimObserver) (eventlog.ObserverState, error) {
	return send(ctx, l, true, func(ctx context.Context) (eventlog.ObserverState, error) { return l.Store.ClaimObserver(ctx, r) })
}

func (l *link) SaveObserver(ctx context.Context, r eventlog.SaveObserver) (eventlog.ObserverState, error) {
	r.Partitions = slices.Clone(r.Partitions)
	return send(ctx, l, true, func(ctx context.Context) (eventlog.ObserverState, error) { return l.Store.SaveObserver(ctx, r) })
}

func (l *link) ReadObserver(ctx context.Context, k eventlog.ObserverKey) (eventlog.ObserverState, error) {
	return send(ctx, l, false, func(ctx context.Context) (eventlog.ObserverState, error) { return l.Store.ReadObserver(ctx, k) })
}

func (l *link) ReadPartitions(ctx context.Context, r eventlog.ReadPartitions) ([]eventlog.Partition, error) {
	return send(ctx, l, false, func(ctx context.Context) ([]eventlog.Partition, error) { return l.Store.ReadPartitions(ctx, r) })
}

// InTx loses requests, commits and replies.
func (l *link) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	time.Sleep(time.Duration(1 + l.draw(int(time.Millisecond))))
	if l.isCut() {
		<-ctx.Done()
		return &store.NotTakenError{Err: ctx.Err()}
	}
	fate := l.draw(30)
	if l.calm.Load() {
		fate = 0
	}
	err := l.Store.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		if err := body(ctx, tx); err != nil || fate != 1 {
			return err
		}
		return errLost
	})
	if errors.Is(err, errLost) || err == nil && fate == 2 {
		return &durable.UnknownOutcomeError{Op: durable.OpTransaction, Err: errLost}
	}
	return err
}

// operate does now and then what an operator does.
func (h *history) operate(ctx context.Context, source string) {
	h.mu.Lock()
	action := h.rand.IntN(40)
	h.mu.Unlock()
	key := eventlog.ObserverKey{Sequence: shop, Name: "reader"}
	switch action {
	case 0:
		_, _ = h.db.ReplayObserver(ctx, eventlog.ReplayObserver{Key: key})
	case 1:
		_, _ = h.db.ReplayObserver(ctx, eventlog.ReplayObserver{Key: key, Source: source})
	case 2, 3:
		_, _ = h.db.RetryPartition(ctx, eventlog.RetryPartition{Key: key, Source: source, Operator: "ops"})
	}
}

const (
	lease   = 2 * time.Second
	sources = 6
	events  = 120
)

// A history is what several runners do with one observer.
type history struct {
	t      *testing.T
	medium *memory.Medium
	db     *memory.Store
	calm   atomic.Bool
	late   sync.WaitGroup
	done   func() // ends the runners
	inTx   bool   // the handler's own records tell what was handled

	mu      sync.Mutex
	rand    *rand.Rand
	running map[string]string // runners, by the source that their handler has
	next    map[string]int    // the event of each source that comes next; their contents count from 0
	handled int
}

func newHistory(t *testing.T) *history {
	medium := memory.NewMedium()
	return &history{t: t, medium: medium, db: memory.Open(medium)}
}

// began notes that a handler of a runner begins, and returns what it must do and for how long.
func (h *history) began(runner string, d eventlog.Delivery) (takes time.Duration, failure error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if other := h.running[d.Source]; other != "" {
		h.t.Errorf("%s and %s handle events of %s at the same time", other, runner, d.Source)
	}
	h.running[d.Source] = runner
	if n := content(d.Event); n > h.next[d.Source] && !h.inTx {
		h.t.Errorf("%s: event %d is delivered before event %d", d.Source, n, h.next[d.Source])
	}
	if h.calm.Load() {
		return 0, nil
	}
	switch h.rand.IntN(30) {
	case 0, 1, 2:
		failure = errors.New("on purpose")
	case 3:
		takes = time.Hour
	}
	if h.rand.IntN(3) == 0 {
		takes += time.Duration(h.rand.Int64N(int64(200 * time.Millisecond)))
	}
	return takes, failure
}

func (h *history) ended(d eventlog.Delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.running, d.Source)
}

// succeeded notes that an event was handled.
func (h *history) succeeded(e eventlog.Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if content(e) < h.next[e.Source] {
		return
	}
	h.next[e.Source]++
	if h.handled++; h.handled == events {
		h.end()
	}
}

// end lets the runners go on for a while, in which nothing goes wrong.
func (h *history) end() {
	h.calm.Store(true)
	time.AfterFunc(10*lease, h.done)
}

func content(e eventlog.Event) int {
	n, err := strconv.Atoi(string(e.Content))
	if err != nil {
		panic(err)
	}
	return n
}

// run runs an observer under one seed, and checks that nothing is lost.
func (h *history) run(seed uint64, concurrency int, observe func(l *link, name string, o eventlog.ObserverOptions) (*eventlog.Observer, error)) {
	ctx, cancel := context.WithTimeout(h.t.Context(), 2*time.Hour)
	defer cancel()
	h.done = cancel
	h.rand = rand.New(rand.NewPCG(seed, 0))
	h.running, h.next = map[string]string{}, map[string]int{}
	if _, err := h.db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "happened", Schema: []byte(`true`)}}}); err != nil {
		h.t.Fatal(err)
	}
	var wg sync.WaitGroup
	for i := range 3 {
		l := &link{Store: memory.Open(h.medium), calm: &h.calm, late: &h.late, rand: rand.New(rand.NewPCG(seed, uint64(i+1)))}
		name := fmt.Sprint("runner ", i)
		o, err := observe(l, name, eventlog.ObserverOptions{
			Name: "reader", Sequence: shop, Holder: name, Lease: lease, PageSize: 5, Concurrency: concurrency,
			DeliveryTimeout: []time.Duration{400 * time.Millisecond, 3 * lease}[seed/3%2],
		})
		if err != nil {
			h.t.Fatal(err)
		}
		wg.Go(func() {
			for ctx.Err() == nil { // a process that is stopped and started again
				life, stop := context.WithTimeout(ctx, time.Duration(1+l.draw(int(20*lease))))
				if err := o.Run(life); life.Err() == nil {
					h.t.Errorf("Run ended: %v", err)
				}
				stop()
			}
		})
	}
	appended := map[string]int{}
	for range events {
		h.mu.Lock()
		source, pause := fmt.Sprint("source ", h.rand.IntN(sources)), time.Duration(h.rand.Int64N(int64(20*time.Millisecond)))
		h.mu.Unlock()
		if _, err := h.db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: shop, Events: []eventlog.Event{{Type: "happened", Source: source, Content: fmt.Append(nil, appended[source])}}}); err != nil {
			h.t.Fatal(err)
		}
		appended[source]++
		time.Sleep(pause)
		if !h.inTx {
			h.operate(ctx, source)
		}
	}
	wg.Wait()
	h.late.Wait()
	if h.handled != events && !h.inTx {
		state, err := h.db.ReadObserver(h.t.Context(), eventlog.ObserverKey{Sequence: shop, Name: "reader"})
		h.t.Errorf("%d events were handled, want %d: %v of %v; %+v, %v", h.handled, events, h.next, appended, state, err)
	}
	all, err := h.db.ReadPartitions(h.t.Context(), eventlog.ReadPartitions{Key: eventlog.ObserverKey{Sequence: shop, Name: "reader"}})
	if err != nil || len(all) > 0 {
		h.t.Errorf("partitions are left: %+v, %v", all, err)
	}
}

var seeds = flag.Uint64("seeds", 40, "how many histories of an observer are tried")

func inVirtualTime(t *testing.T, seed uint64, test func(t *testing.T)) {
	t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { synctest.Test(t, test) })
	if t.Failed() {
		t.FailNow()
	}
}

// Whatever fails: the events of each source are handled in order and none is missed, and no two
// handlers have events of one source at the same time.
func TestObserverInRandomHistories(t *testing.T) {
	tier.Slow(t)
	for seed := range *seeds {
		inVirtualTime(t, seed, func(t *testing.T) {
			h := newHistory(t)
			h.run(seed, []int{1, 2, 0}[seed%3], func(l *link, name string, o eventlog.ObserverOptions) (*eventlog.Observer, error) {
				return eventlog.NewObserver(l, func(ctx context.Context, d eventlog.Delivery) error {
					takes, failure := h.began(name, d)
					defer h.ended(d)
					select {
					case <-time.After(takes):
					case <-ctx.Done():
						return ctx.Err()
					}
					if failure == nil {
						h.succeeded(d.Event)
					}
					return failure
				}, o)
			})
		})
	}
}

// A handler that writes in the observer's transaction writes for each event exactly once.
func TestTxObserverInRandomHistories(t *testing.T) {
	writeInRandomHistories(t, func(l *link, handle txHandler, o eventlog.ObserverOptions) (*eventlog.Observer, error) {
		return eventlog.NewTxObserver(l, handle, o)
	})
}

// The same holds for pages, also if a runner without pages takes over in between.
func TestPagesInRandomHistories(t *testing.T) {
	writeInRandomHistories(t, func(l *link, handle txHandler, o eventlog.ObserverOptions) (*eventlog.Observer, error) {
		if o.Holder == "runner 0" {
			return eventlog.NewTxObserver(l, handle, o)
		}
		return eventlog.NewTxPageObserver(l, func(ctx context.Context, tx *memory.Tx, page []eventlog.Delivery) error {
			for _, d := range page {
				if err := handle(ctx, tx, d); err != nil {
					return err
				}
			}
			return nil
		}, o)
	})
}

type txHandler = func(context.Context, *memory.Tx, eventlog.Delivery) error

func writeInRandomHistories(t *testing.T, observe func(*link, txHandler, eventlog.ObserverOptions) (*eventlog.Observer, error)) {
	tier.Slow(t)
	copies := eventlog.Sequence{Namespace: shop.Namespace, Name: "copies"}
	for seed := range *seeds {
		inVirtualTime(t, seed, func(t *testing.T) {
			h := newHistory(t)
			h.inTx = true
			go func() {
				time.Sleep(time.Nanosecond) // until run has begun
				for _, err := range eventlog.Follow(t.Context(), h.db, eventlog.ReadEvents{Sequence: copies, Before: events}) {
					if err != nil {
						t.Error(err)
					}
				}
				h.end()
			}()
			h.run(seed, []int{1, eventlog.DefaultConcurrency}[seed%2], func(l *link, name string, o eventlog.ObserverOptions) (*eventlog.Observer, error) {
				return observe(l, func(ctx context.Context, tx *memory.Tx, d eventlog.Delivery) error {
					takes, failure := h.began(name, d)
					defer h.ended(d)
					select {
					case <-time.After(takes):
					case <-ctx.Done():
						return ctx.Err()
					}
					if _, err := tx.AppendEvents(ctx, eventlog.AppendEvents{Sequence: copies, Events: []eventlog.Event{d.Event}}); err != nil {
						return err
					}
					return failure
				}, o)
			})
			next, all := map[string]int{}, 0
			for e, err := range eventlog.Events(t.Context(), h.db, eventlog.ReadEvents{Sequence: copies}) {
				if err != nil || content(e.Event) != next[e.Source] {
					t.Fatalf("the handler has written event %s of %s, want %d, %v", e.Content, e.Source, next[e.Source], err)
				}
				next[e.Source]++
				all++
			}
			if all != events {
				t.Errorf("the handler has written %d rows for %d events", all, events)
			}
		})
	}
}
