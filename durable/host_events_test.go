package durable_test

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// topUp is a machine whose command raises a sum to a level.
var topUp = durable.Machine[int, int, int]{
	Version: 1,
	Apply:   func(sum, n int) int { return sum + n },
	Decide: func(sum, level int) (d durable.Decision[int], err error) {
		if sum != level {
			d.Events = []int{level - sum}
		}
		return d, nil
	},
}

// beforeFirstCommit returns a store on which a rival gets its turn between a host's read and its commit.
func beforeFirstCommit(db durable.Store, rival func()) *tap {
	tapped := &tap{Store: db}
	tapped.onCommit = func(ctx context.Context, c durable.Commit) (durable.Committed, error) {
		tapped.onCommit = nil
		rival()
		return db.CommitOwner(ctx, c)
	}
	return tapped
}

func TestCommandMeetsARival(t *testing.T) {
	for name, c := range map[string]struct {
		level, rivalLevel, attempts int
		rivalID                     string
		want                        durable.Committed
		wantEvents                  []int
		wantErr                     error
	}{
		"events of the last attempt": {level: 9, rivalLevel: 7, rivalID: "other", want: durable.Committed{Through: 3}, wantEvents: []int{2}},
		"same message":               {level: 9, rivalLevel: 9, rivalID: "m", want: durable.Committed{Through: 2, Duplicate: true}},
		"unchanged at last":          {level: 9, rivalLevel: 9, rivalID: "other", wantErr: durable.ErrUnchanged},
		"unchanged at first":         {level: 5, rivalLevel: 1, rivalID: "other", want: durable.Committed{Through: 3}, wantEvents: []int{4}},
		"unchanged, same message":    {level: 5, rivalLevel: 1, rivalID: "m", want: durable.Committed{Through: 2, Duplicate: true}},
		"unchanged, no attempt left": {level: 5, rivalLevel: 1, rivalID: "other", attempts: 1, wantErr: countersign.ErrConflict},
	} {
		t.Run(name, func(t *testing.T) {
			db := memory.New()
			rival := durable.NewHost(db, topUp, creating)
			require.NoError(t, tell(t, rival, "first", 5))
			tapped := beforeFirstCommit(db, func() { require.NoError(t, tell(t, rival, c.rivalID, c.rivalLevel)) })
			host := durable.NewHost(tapped, topUp, &durable.HostOptions{Attempts: c.attempts})
			res, events, err := host.HandleEvents(t.Context(), durable.Grant{Owner: "o"}, durable.Inbox{ID: "m"}, c.level)
			require.ErrorIs(t, err, c.wantErr)
			assert.Equal(t, c.want, res)
			assert.Equal(t, c.wantEvents, events)
		})
	}
}

func TestReturnedEventsAreThoseThatApplyGets(t *testing.T) {
	for _, mode := range []durable.Mode{durable.EventHistory, durable.Snapshot} {
		m := recorder[tags]()
		m.Mode = mode
		_, events, err := durable.NewHost(memory.New(), m, creating).HandleEvents(t.Context(), durable.Grant{Owner: "o"}, delivery("1"), tags{"B", "a"})
		require.NoError(t, err)
		assert.Equal(t, []tags{{"a", "b"}}, events)
	}
}

func TestUnchangedLocksOnlyWhereItMust(t *testing.T) {
	tapped := &tap{Store: memory.New()}
	host := durable.NewHost(tapped, topUp, creating)
	assertProbes := func(host *durable.Host[int, int, int], level, want int, why string) {
		tapped.commits.Store(0)
		assert.ErrorIs(t, tell(t, host, "m", level), durable.ErrUnchanged, why)
		assert.EqualValues(t, want, tapped.commits.Load(), why)
	}
	assertProbes(host, 0, 0, "no owner")
	_, err := tapped.CreateOwner(t.Context(), durable.CreateOwner{Owner: "o", Mode: durable.EventHistory})
	require.NoError(t, err)
	assertProbes(host, 0, 1, "an owner without events")
	require.NoError(t, tell(t, host, "first", 5))
	assertProbes(host, 5, 0, "no transaction")

	explicit := topUp
	explicit.Decide = func(int, int) (durable.Decision[int], error) { return durable.Decision[int]{}, durable.ErrUnchanged }
	assertProbes(durable.NewHost(tapped, explicit, nil), 5, 1, "Decide returns the error itself")

	tapped.onCommit = func(context.Context, durable.Commit) (durable.Committed, error) {
		return durable.Committed{}, &store.ReadOnlyError{}
	}
	assertProbes(durable.NewHost(tapped, topUp, nil), 5, 1, "read-only")
}

// Another transaction has the write lock, so a probe would end as busy.
func TestNewHostOnABackendNeedsNoWriteLockToChangeNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		medium := memory.NewMedium()
		writer, db := opened(medium), opened(medium)
		require.NoError(t, tell(t, durable.NewHost(writer, topUp, creating), "first", 5))
		anyDB, err := store.Any(db, nil)
		require.NoError(t, err)
		require.NoError(t, writer.InTx(t.Context(), func(context.Context, *memory.Tx) error {
			for _, backend := range []durable.Store{db, anyDB} {
				assert.ErrorIs(t, tell(t, durable.NewHost(backend, topUp, nil), "second", 5), durable.ErrUnchanged)
				assert.NoError(t, tell(t, durable.NewHost(backend, topUp, nil), "first", 5), "a duplicate")
			}
			wrapped := durable.NewHost(&tap{Store: db}, topUp, nil)
			assert.ErrorIs(t, tell(t, wrapped, "second", 5), countersign.ErrRetryable, "it may lead to a transaction")
			return nil
		}))
	})
}

// Each command creates an owner, so its cost is mostly that of checking and storing one event.
func BenchmarkCommand(b *testing.B) {
	type line struct {
		Item  string
		Price encodedMoney
	}
	type placed struct {
		At    time.Time
		Lines []line
	}
	order := placed{At: time.Now()}
	for i := range 20 {
		order.Lines = append(order.Lines, line{"book", encodedMoney{i + 1}})
	}
	codec := durable.Types(2, map[string]Event{"paid": Paid{}, "placed": placed{}})
	benchmarkCommand(b, "small", recorder[Event](codec), Event(Paid{5}))
	benchmarkCommand(b, "methods", recorder[Event](codec), Event(order))
	benchmarkCommand(b, "struct", recorder[placed](codec), order)
	benchmarkCommand(b, "default codec", recorder[placed](), order)
	benchmarkCommand(b, "own codec", recorder[placed](jsonCodec(1)), order)
}

func benchmarkCommand[E any](b *testing.B, name string, m durable.Machine[[]E, E, E], event E) {
	b.Run(name, func(b *testing.B) {
		db := memory.New()
		b.ReportAllocs()
		for n := 0; b.Loop(); n++ {
			require.NoError(b, db.InTx(b.Context(), func(ctx context.Context, tx *memory.Tx) error {
				_, err := durable.NewHost(tx, m, creating).Handle(ctx, durable.Grant{Owner: strconv.Itoa(n)}, delivery("1"), event)
				return err
			}))
		}
	})
}
