package differential

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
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
//
// A caller can only notice a restore while the log is shorter than it remembers (docs/reference/guarantees.md).
// So an appender that has noticed waits for the other one and for the observer.
func TestOlderCopyIsRestoredUnderRunningCallers(t *testing.T) {
	t.Parallel()
	for _, backend := range []string{"sqlite", "postgres", "mongo"} {
		t.Run(backend, func(t *testing.T) {
			t.Parallel()
			newRestored(t, engineOf(openEmpty(t, backend))).run()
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

// restore replaces all rows. The caller holds the lock.
func (g *gate) restore(ctx context.Context, older []*driver.Read) error {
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

// The names of the callers. The hosts count as one, because they take the owner from each other.
const (
	hosts        = "hosts"
	observerName = "mailer"
)

var appenders = []string{"appender 0", "appender 1"}

// restored are the callers of a store that is restored, and what they have seen.
type restored struct {
	t      *testing.T
	gate   *gate
	db     engine.Store
	orders eventlog.Sequence

	mu       sync.Mutex
	fences   map[uint64]bool
	seen     map[uint64]string // the last content that the observer got under this number
	observed uint64            // the highest number that the observer got since it last started
	done     map[string]int    // requests that were carried out, by caller
	unaware  []string          // readers of the log that have had no error since the last restore
	errors   map[string]int
}

func newRestored(t *testing.T, db engine.Store) *restored {
	g := &gate{Driver: engine.DriverOf(db)}
	r := &restored{
		t: t, gate: g, db: engine.New(g, engine.Options{BusyTimeout: time.Minute, Remote: true}),
		orders: eventlog.Sequence{Namespace: countersign.Namespace{EventStore: "shop", Name: "eu"}, Name: "orders"},
		fences: map[uint64]bool{}, seen: map[uint64]string{}, done: map[string]int{}, errors: map[string]int{},
	}
	_, err := r.db.CreateOwner(t.Context(), durable.CreateOwner{Owner: "counter", Mode: durable.EventHistory})
	require.NoError(t, err)
	_, err = r.db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "noted", Schema: []byte("true")}}})
	require.NoError(t, err)
	return r
}

func (r *restored) run() {
	ctx, stop := context.WithTimeout(r.t.Context(), 15*time.Minute) // against a hang
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	for i, appender := range appenders {
		wg.Go(func() { r.count(ctx, fmt.Sprint("host ", i)) })
		wg.Go(func() { r.append(ctx, appender) })
	}
	observer, err := eventlog.NewObserver(r.db, func(_ context.Context, d eventlog.Delivery) error {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.seen[d.Number] = d.Source + string(d.Content)
		r.observed = max(r.observed, d.Number)
		return nil
	}, eventlog.ObserverOptions{Sequence: r.orders, Name: observerName})
	require.NoError(r.t, err)
	wg.Go(func() { // as a process manager would start it again
		for ctx.Err() == nil {
			r.note(observerName, observer.Run(ctx))
			r.markAware(observerName)
		}
	})
	for range 3 {
		r.awaitProgress(ctx, 5)
		older, err := r.gate.copyAll(ctx)
		require.NoError(r.t, err)
		r.awaitProgress(ctx, 20) // each caller now knows something that the copy lacks
		r.restore(ctx, older)
		require.True(r.t, r.await(ctx, r.areAllAware), "a caller has not noticed the restore")
	}
	r.awaitProgress(ctx, 5)
	stop()
	wg.Wait()
	require.NoError(r.t, observer.CatchUp(r.t.Context()))
	r.check()
	r.t.Logf("errors that the callers got: %v", r.errors)
}

func (r *restored) restore(ctx context.Context, older []*driver.Read) {
	r.gate.Lock()
	defer r.gate.Unlock()
	require.NoError(r.t, r.gate.restore(ctx, older))
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unaware = append([]string{observerName}, appenders...)
}

// markAware records that a caller got an error. It returns true for its first one after a restore.
func (r *restored) markAware(caller string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if caller == observerName {
		r.observed = 0
	}
	wasUnaware := slices.Contains(r.unaware, caller)
	r.unaware = slices.DeleteFunc(r.unaware, func(name string) bool { return name == caller })
	return wasUnaware
}

func (r *restored) areAllAware() bool { return len(r.unaware) == 0 }

// await polls a condition under the lock. It returns false if ctx ends first.
func (r *restored) await(ctx context.Context, condition func() bool) bool {
	for ctx.Err() == nil {
		r.mu.Lock()
		holds := condition()
		r.mu.Unlock()
		if holds {
			return true
		}
		time.Sleep(5 * time.Millisecond)
	}
	return false
}

// awaitProgress waits until each caller has done so many more requests, and the observer has got a new event.
func (r *restored) awaitProgress(ctx context.Context, requests int) {
	tail, err := r.db.ReadTail(ctx, eventlog.ReadTail{Sequence: r.orders})
	require.NoError(r.t, err)
	r.mu.Lock()
	before := maps.Clone(r.done)
	r.mu.Unlock()
	for _, caller := range append([]string{hosts}, appenders...) {
		require.True(r.t, r.await(ctx, func() bool { return r.done[caller] >= before[caller]+requests }), "no progress of %s", caller)
	}
	require.True(r.t, r.await(ctx, func() bool { return r.observed > tail.Next }), "no progress of the observer")
}

func (r *restored) note(caller string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		for errors.Unwrap(err) != nil {
			err = errors.Unwrap(err)
		}
		r.errors[fmt.Sprintf("%T", err)]++
		return
	}
	r.done[caller]++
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
			r.note(hosts, err)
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
			r.note(hosts, nil)
		}
		if err != nil {
			r.note(hosts, err)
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
		r.note(source, err)
		if err == nil {
			last, expected = last+1, eventlog.Tail{Next: a.Last + 1, Last: a.Last, Found: true}.Expected()
			continue
		}
		last, expected = r.readLast(ctx, source)
		if r.markAware(source) {
			r.await(ctx, r.areAllAware)
			last, expected = r.readLast(ctx, source) // the first read can be older than the restore
		}
	}
}

// readLast returns the content of a source's last event, and what the next append expects.
func (r *restored) readLast(ctx context.Context, source string) (int, eventlog.Expected) {
	last := 0
	expected := eventlog.NoneYet()
	for e, err := range eventlog.Events(ctx, r.db, eventlog.ReadEvents{Sequence: r.orders, Filter: eventlog.Filter{Source: source}}) {
		if err != nil {
			break // the next append fails
		}
		assert.NoError(r.t, json.Unmarshal(e.Content, &last))
		expected = eventlog.Tail{Next: e.Number + 1, Last: e.Number, Found: true}.Expected()
	}
	return last, expected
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
