package mongo_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
)

var (
	europe = countersign.Namespace{EventStore: "shop", Name: "europe"}
	orders = eventlog.Log(europe)
)

// registered registers what the tests append: any "placed", and "named", whose name
// belongs to one source.
func registered(t testing.TB, s eventlog.Store) {
	t.Helper()
	_, err := s.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{
		{ID: "placed", Schema: []byte(`true`)}, {ID: "named", Schema: []byte(`{"required":["name"]}`)},
	}})
	require.NoError(t, err)
	_, err = s.RegisterConstraints(t.Context(), eventlog.RegisterConstraints{EventStore: "shop", Constraints: []eventlog.Constraint{
		{Name: "name", Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: "named", Properties: []string{"name"}}}},
	}})
	require.NoError(t, err)
}

func placed(source string) eventlog.Event {
	return eventlog.Event{Type: "placed", Source: source, Content: []byte(`{"a.b":1,"$set":{"":2}}`)}
}

func namedEvent(source, name string) eventlog.Event {
	return eventlog.Event{Type: "named", Source: source, Content: fmt.Appendf(nil, `{"name":%q}`, name)}
}

func appendOf(events ...eventlog.Event) eventlog.AppendEvents {
	return eventlog.AppendEvents{Sequence: orders, Events: events}
}

func withReceipt(occurrence string, events ...eventlog.Event) receipt.AppendWithReceipt {
	return receipt.AppendWithReceipt{AppendEvents: appendOf(events...), Occurrence: occurrence, Effect: "effect", Response: []byte(` {"ok" : true} `)}
}

// numbers are those of all events in the sequence.
func numbers(t testing.TB, s eventlog.Store) []uint64 {
	t.Helper()
	var all []uint64
	for e, err := range eventlog.Events(t.Context(), s, eventlog.ReadEvents{Sequence: orders}) {
		require.NoError(t, err)
		all = append(all, e.Number)
	}
	return all
}

// A usual append with its receipt is three round trips.
func TestUsualAppendIsThreeRoundTrips(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	var seen commands
	s := made(t, nil, seen.monitor)
	registered(t, s)
	_, err := s.AppendEvents(t.Context(), appendOf(namedEvent("a", "Ann")))
	require.NoError(t, err)
	appends := 0
	for range 3 {
		sent := seen.ofUsual(t, func() {
			appends++
			res, err := s.AppendWithReceipt(t.Context(), withReceipt(fmt.Sprint(appends), placed("b")))
			require.NoError(t, err)
			assert.Equal(t, ` {"ok" : true} `, string(res.Receipt.Response))
		})
		assert.Len(t, sent, 3)
	}
}

// Appends of several callers to one sequence are carried out together.
func TestAppendsAreCombined(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	const callers = 16
	var armed atomic.Bool
	var commits atomic.Int64
	held, release := context.WithCancel(t.Context())
	defer release()
	s := made(t, nil, (&wire{send: func(command []byte) error {
		if armed.Load() && named(command, "commitTransaction") {
			commits.Add(1)
			<-held.Done()
		}
		return nil
	}}).dial)
	registered(t, s)
	require.NoError(t, errorOf(s.AppendEvents(t.Context(), appendOf(placed("a")))))
	armed.Store(true)
	var wg sync.WaitGroup
	for c := range callers {
		wg.Go(func() {
			assert.NoError(t, errorOf(s.AppendWithReceipt(t.Context(), withReceipt(fmt.Sprint(c), placed(fmt.Sprint(c))))))
		})
		backendtest.Await(t, "the first commit", func() bool { return commits.Load() > 0 })
	}
	backendtest.Await(t, "the other callers", func() bool { return engine.Waiting(s.Store) == callers-1 })
	release()
	wg.Wait()
	assert.EqualValues(t, 2, commits.Load(), "one for the first caller, one for all others")
	assert.Len(t, numbers(t, s), 1+callers)
}

// Two sequences race for one receipt: both callers learn of one winner, and one
// event is there.
func TestTwoSequencesRaceForOneReceipt(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	uri := server(t)
	name := serverDatabases(t).take(t)
	open := func() *mongo.Store {
		s, err := mongo.Open(t.Context(), uri, &mongo.Options{Database: name, BusyTimeout: patience})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, s.Close()) })
		return s
	}
	one, two := open(), open()
	registered(t, one)
	for round := range 10 {
		var results [3]receipt.Result
		var wg sync.WaitGroup
		for i, s := range []*mongo.Store{one, two} {
			wg.Go(func() {
				req := withReceipt(fmt.Sprint("round ", round), placed("a"))
				req.Sequence.Name = fmt.Sprint("sequence ", i)
				var err error
				results[i], err = s.AppendWithReceipt(t.Context(), req)
				assert.NoError(t, err)
			})
		}
		wg.Go(func() {
			var err error
			results[2], err = two.RecordEffect(t.Context(), receipt.RecordEffect{Effect: receipt.Effect{Key: receipt.Key{Namespace: europe, Occurrence: fmt.Sprint("round ", round), Effect: "effect"}}})
			assert.NoError(t, err)
		})
		wg.Wait()
		winners := 0
		for _, r := range results {
			assert.Equal(t, results[0].Receipt, r.Receipt)
			if !r.AlreadyRecorded {
				winners++
			}
		}
		assert.Equal(t, 1, winners)
	}
	receipts, err := one.ListReceipts(t.Context(), receipt.ListReceipts{Namespace: europe, Occurrences: []string{"round 0", "round 9"}})
	require.NoError(t, err)
	assert.Len(t, receipts, 2)
}

// Events, receipts and the caller's own documents commit together in a transaction of
// the caller's, or not at all.
func TestTxJoinsEvents(t *testing.T) {
	t.Parallel()
	s := made(t, &mongo.Options{BusyTimeout: patience}, nil)
	registered(t, s)
	run := func(end func(*driver.Session) error) (receipt.Result, *mongo.Tx) {
		ctx, session := session(t, s)
		require.NoError(t, session.StartTransaction(mongo.TransactionOptions()))
		tx := s.Tx(ctx)
		_, err := tx.AppendEvents(ctx, appendOf(namedEvent("a", "Ann")))
		require.NoError(t, err)
		_, err = tx.AppendEvents(ctx, appendOf(namedEvent("b", "Ann")))
		var refused *eventlog.ViolationsError
		require.ErrorAs(t, err, &refused, "a refusal leaves it usable")
		res, err := tx.AppendWithReceipt(ctx, withReceipt("o", namedEvent("b", "Bob")))
		require.NoError(t, err)
		_, err = tx.AppendWithReceipt(ctx, withReceipt("o", namedEvent("b", "Cid")))
		require.NoError(t, err)
		page, err := tx.ReadEvents(ctx, eventlog.ReadEvents{Sequence: orders, Filter: eventlog.Filter{Source: "b"}})
		require.NoError(t, err)
		assert.Len(t, page.Events, 1)
		assert.False(t, res.AckSafe())
		assert.Empty(t, numbers(t, s), "nobody else sees it")
		require.NoError(t, end(session))
		return res, tx
	}
	res, _ := run(func(s *driver.Session) error { return s.AbortTransaction(t.Context()) })
	assert.False(t, res.AckSafe())
	assert.Empty(t, numbers(t, s))
	res, tx := run(func(s *driver.Session) error { return s.CommitTransaction(t.Context()) })
	tx.Committed()
	assert.True(t, res.AckSafe())
	assert.Equal(t, []uint64{0, 1}, numbers(t, s))
	_, err := tx.AppendEvents(t.Context(), appendOf(placed("a")))
	require.ErrorIs(t, err, store.ErrTxDone)
}

// Also what writes nothing is locked by a transaction that may rest something on it:
// here, that nothing has been appended.
func TestVerdictInATransactionHolds(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for _, exists := range []bool{false, true} {
		s := made(t, &mongo.Options{BusyTimeout: patience}, nil)
		rival := impatient(t, s)
		registered(t, s)
		unchanged := eventlog.AppendEvents{Sequence: orders, Scopes: []eventlog.Scope{{Expected: eventlog.NoneYet()}}}
		if exists {
			_, err := s.AppendEvents(t.Context(), appendOf(placed("a")))
			require.NoError(t, err)
			unchanged.Scopes[0].Expected = eventlog.Seen(0)
		}
		require.NoError(t, s.Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
			if _, err := tx.AppendEvents(ctx, unchanged); err != nil {
				return err
			}
			_, err := rival.AppendEvents(context.Background(), appendOf(placed("a")))
			var busy *store.BusyError
			assert.ErrorAs(t, err, &busy)
			return nil
		}))
		err := backendtest.WhileBusy(func() error { return errorOf(rival.AppendEvents(t.Context(), appendOf(placed("a")))) })
		require.NoError(t, err)
		want := []uint64{0}
		if exists {
			want = append(want, 1)
		}
		assert.Equal(t, want, numbers(t, s))
	}
}

func second[V any](_ V, err error) error { return err }
