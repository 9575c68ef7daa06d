package differential

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/serverenv"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Restores an older copy of the database while hosts, appenders and observers are at work. Whoever
// knows what is gone must get an error and read again, so in the end every record builds on the one
// before it, no fence was given twice, and observers have seen every event that there is.
func TestOlderCopyIsRestoredUnderRunningCallers(t *testing.T) {
	for name, h := range map[string]storetest.Harness{
		"sqlite": sqliteHarness(), "postgres": postgresHarness(serverenv.Postgres.Address(t)), "mongo": mongoHarness(serverenv.Mongo.Address(t)),
	} {
		t.Run(name, func(t *testing.T) {
			b, err := h.New(t)(t.Context(), storetest.OpenOptions{})
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, b.Close()) })
			newRestored(t, engineOf(b)).run()
		})
	}
}

func engineOf(b storetest.Backend) engine.Store {
	switch b := b.(type) {
	case *memory.Store:
		return b.Store
	case *sqlite.Store:
		return b.Store
	case *postgres.Store:
		return b.Store
	}
	return b.(*mongo.Store).Store
}

// gate stops all requests while a copy is restored.
type gate struct {
	driver.Driver
	sync.RWMutex
}

func (g *gate) Read(ctx context.Context, reads ...*driver.Read) error {
	g.RLock()
	defer g.RUnlock()
	return g.Driver.Read(ctx, reads...)
}

func (g *gate) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	g.RLock()
	defer g.RUnlock()
	return g.Driver.Transact(ctx, body)
}

// copyAll returns all rows of all tables.
func (g *gate) copyAll(ctx context.Context) (all []*driver.Read, err error) {
	for _, table := range engine.Tables() {
		least := any("") // no name is empty
		if table.Columns[0].Type == driver.Integer {
			least = int64(math.MinInt64)
		}
		all = append(all, &driver.Read{Query: &driver.Query{Table: table, After: 1}, LookUps: driver.Rows{Width: 1, Values: []any{least}}})
	}
	return all, g.Driver.Read(ctx, all...)
}

func (g *gate) restore(ctx context.Context, older []*driver.Read) error {
	g.Lock()
	defer g.Unlock()
	all, err := g.copyAll(ctx)
	if err != nil {
		return err
	}
	return g.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		for i, r := range all {
			gone := driver.Write{Change: &driver.Change{Kind: driver.Delete, Table: r.Table}, Rows: driver.Rows{Width: r.Table.Key}}
			for n := range r.Found.Len() {
				gone.Values = append(gone.Values, r.Found.Row(n)[:r.Table.Key]...)
			}
			if err := tx.Write(ctx, gone, driver.Write{Change: &driver.Change{Kind: driver.Insert, Table: r.Table}, Rows: older[i].Found}); err != nil {
				return err
			}
		}
		return nil
	})
}

// restored are the callers of a store that is restored, and what they have seen.
type restored struct {
	t      *testing.T
	gate   *gate
	db     engine.Store
	orders eventlog.Sequence

	mu     sync.Mutex
	fences map[uint64]bool
	seen   map[uint64]string // the last content that the observer got under this number
	done   int               // requests that were carried out
	grown  chan struct{}     // gets a value with each of them
	errors map[string]int
}

func newRestored(t *testing.T, db engine.Store) *restored {
	g := &gate{Driver: engine.DriverOf(db)}
	r := &restored{
		t: t, gate: g, db: engine.New(g, engine.Options{BusyTimeout: time.Minute, Remote: true}),
		orders: eventlog.Sequence{Namespace: countersign.Namespace{EventStore: "shop", Name: "eu"}, Name: "orders"},
		fences: map[uint64]bool{}, seen: map[uint64]string{}, grown: make(chan struct{}, 1), errors: map[string]int{},
	}
	_, err := r.db.CreateOwner(t.Context(), durable.CreateOwner{Owner: "counter", Mode: durable.EventHistory})
	require.NoError(t, err)
	_, err = r.db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "noted", Schema: []byte("true")}}})
	require.NoError(t, err)
	return r
}

func (r *restored) run() {
	ctx, stop := context.WithCancel(r.t.Context())
	var wg sync.WaitGroup
	for i := range 2 {
		wg.Go(func() { r.count(ctx, fmt.Sprint("host ", i)) })
		wg.Go(func() { r.append(ctx, fmt.Sprint("appender ", i)) })
	}
	observer, err := eventlog.NewObserver(r.db, func(_ context.Context, d eventlog.Delivery) error {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.seen[d.Number] = d.Source + string(d.Content)
		return nil
	}, eventlog.ObserverOptions{Sequence: r.orders, Name: "mailer"})
	require.NoError(r.t, err)
	wg.Go(func() { // as a process manager would start it again
		for ctx.Err() == nil {
			r.note(observer.Run(ctx))
		}
	})
	for range 3 {
		r.await(20)
		older, err := r.gate.copyAll(ctx)
		require.NoError(r.t, err)
		r.await(200) // so many that nobody's number exists again before its first request
		require.NoError(r.t, r.gate.restore(ctx, older))
	}
	r.await(20)
	stop()
	wg.Wait()
	require.NoError(r.t, observer.CatchUp(r.t.Context()))
	r.check()
	r.t.Logf("errors that the callers got: %v", r.errors)
}

// await waits for more requests of the callers.
func (r *restored) await(more int) {
	r.mu.Lock()
	until := r.done + more
	r.mu.Unlock()
	for done := 0; done < until; {
		select {
		case <-r.grown:
		case <-r.t.Context().Done():
			r.t.Fatal("the callers have stopped")
		}
		r.mu.Lock()
		done = r.done
		r.mu.Unlock()
	}
}

func (r *restored) note(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		for errors.Unwrap(err) != nil {
			err = errors.Unwrap(err)
		}
		r.errors[fmt.Sprintf("%T", err)]++
		return
	}
	r.done++
	select {
	case r.grown <- struct{}{}:
	default:
	}
}

// count counts messages. Each event has the number that follows the last one.
func (r *restored) count(ctx context.Context, name string) {
	host := durable.NewHost(r.db, durable.Machine[int, string, int]{
		Version: 1, Apply: func(_, event int) int { return event },
		Decide: func(state int, _ string) (durable.Decision[int], error) {
			return durable.Decision[int]{Events: []int{state + 1}}, nil
		},
	}, nil)
	for n := 0; ctx.Err() == nil; {
		grant, err := host.Acquire(ctx, "counter")
		if err != nil {
			r.note(err)
			continue
		}
		r.mu.Lock()
		assert.False(r.t, r.fences[grant.Fence], "fence %d was given twice", grant.Fence)
		r.fences[grant.Fence] = true
		r.mu.Unlock()
		for range 20 { // then the other host gets the owner
			n++
			if _, err = host.Handle(ctx, grant, durable.Inbox{ID: fmt.Sprint(name, n), Fingerprint: []byte(name)}, ""); err != nil {
				break
			}
			r.note(nil)
		}
		if err != nil {
			r.note(err)
		}
	}
}

// append appends events that build on the last one of the same source.
func (r *restored) append(ctx context.Context, source string) {
	last, expected := 0, eventlog.NoneYet()
	for ctx.Err() == nil {
		a, err := r.db.AppendEvents(ctx, eventlog.AppendEvents{
			Sequence: r.orders, Events: []eventlog.Event{{Type: "noted", Source: source, Content: fmt.Append(nil, last+1)}},
			Scopes: []eventlog.Scope{{Source: source, Expected: expected}},
		})
		r.note(err)
		if err == nil {
			last, expected = last+1, eventlog.Tail{Next: a.Last + 1, Last: a.Last, Found: true}.Expected()
			continue
		}
		last, expected = 0, eventlog.NoneYet()
		for e, err := range eventlog.Events(ctx, r.db, eventlog.ReadEvents{Sequence: r.orders, Filter: eventlog.Filter{Source: source}}) {
			if err != nil {
				break // the next append fails
			}
			require.NoError(r.t, json.Unmarshal(e.Content, &last))
			expected = eventlog.Tail{Next: e.Number + 1, Last: e.Number, Found: true}.Expected()
		}
	}
}

func (r *restored) check() {
	img, err := durable.Recover(r.t.Context(), r.db, "counter")
	require.NoError(r.t, err)
	for i, record := range img.History {
		assert.Equal(r.t, fmt.Sprint(i+1), string(record.Payload.Bytes), "a host has decided on a history that is gone")
	}
	last := map[string]int{}
	for e, err := range eventlog.Events(r.t.Context(), r.db, eventlog.ReadEvents{Sequence: r.orders}) {
		require.NoError(r.t, err)
		last[e.Source]++
		assert.Equal(r.t, fmt.Sprint(last[e.Source]), string(e.Content), "%s has built on an event that is gone", e.Source)
		assert.Equal(r.t, e.Source+string(e.Content), r.seen[e.Number], "the observer has not seen event %d", e.Number)
	}
	assert.Len(r.t, last, 2)
	assert.NotEmpty(r.t, img.History)
}
