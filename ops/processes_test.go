package ops_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A fleet is a database with its processes, in a bubble.
type fleet struct {
	*testing.T
	medium *memory.Medium
	db     *memory.Store // the operator's
}

// A pod is a process of a fleet.
type pod struct {
	*memory.Store
	isCutOff atomic.Bool // from the database, as after a kill
}

func withFleet(t *testing.T, test func(f fleet)) {
	synctest.Test(t, func(t *testing.T) {
		medium := memory.NewMedium()
		test(fleet{T: t, medium: medium, db: memory.Open(medium)})
	})
}

func (f fleet) open(name string) *pod {
	p := &pod{}
	p.Store = memory.OpenWith(f.medium, &memory.Options{Faults: func(bool) (refused, lost error) {
		if p.isCutOff.Load() {
			return &store.UnavailableError{Reason: "cut off"}, nil
		}
		return nil, nil
	}})
	require.NoError(f, ops.NameProcess(p.Store, name, "v1"))
	return p
}

// start runs a runner until stop is called or the test ends.
func (f fleet) start(run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(f.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.ErrorIs(f, run(ctx), context.Canceled) })
	stop = func() {
		cancel()
		running.Wait()
	}
	f.Cleanup(stop)
	return stop
}

func (f fleet) work(q occurrence.Queue, scope countersign.Scope, kinds ...string) (stop func()) {
	w := occurrence.NewWorker(q, scope, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler), StopTimeout: time.Second})
	for _, kind := range kinds {
		occurrence.Define[string](kind, occurrence.JobOptions{}).Handle(w, func(ctx context.Context, _ string, _ occurrence.Claimed) error {
			<-ctx.Done()
			return ctx.Err()
		})
	}
	return f.start(w.Run)
}

func (f fleet) record(kind string, o occurrence.RecordOptions) {
	_, err := occurrence.Define[string](kind, occurrence.JobOptions{}).Record(f.Context(), f.db, "", &o)
	require.NoError(f, err)
}

// list lets the processes report first.
func (f fleet) list() ops.ProcessList {
	time.Sleep(time.Second)
	list, err := ops.ReadProcesses(f.Context(), f.db)
	require.NoError(f, err)
	return list
}

// unhandled returns the places that no listed process handles, as "tenant/name".
func (f fleet) unhandled() (names []string) {
	time.Sleep(time.Second)
	overview, err := ops.ReadOverview(f.Context(), f.db)
	require.NoError(f, err)
	for _, p := range overview.Places {
		if p.NoListedProcess {
			names = append(names, p.Scope.Namespace+"/"+p.Name)
		}
	}
	return names
}

// rowSizes returns the bytes of the row of each process.
func (f fleet) rowSizes() (sizes []int) {
	for _, table := range engine.Tables() {
		if table.Name != "store" {
			continue
		}
		for row, err := range engine.Rows(f.Context(), f.db.Store, table) {
			require.NoError(f, err)
			if strings.HasPrefix(row[0].(string), "workers/") {
				sizes = append(sizes, len(row[1].(string)))
			}
		}
	}
	return sizes
}

func queueOfTenant(name string) countersign.Scope {
	return countersign.Scope{EventStore: countersign.DefaultScope().EventStore, Namespace: name}
}

func TestRunnersOfAProcessAreListedTogether(t *testing.T) {
	withFleet(t, func(f fleet) {
		home := countersign.DefaultScope()
		shop := f.open("shop")
		stops := []func(){f.work(store.Wrap(shop.Store), countersign.Scope{}, "mail")}
		assert.Len(f, f.list().Processes, 1)

		nowhere := relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })
		noFacts := func(string, durable.Record) (*proof.Fact, error) { return nil, nil }
		orders := eventlog.Sequence{Namespace: countersign.Namespace{EventStore: "shop", Name: "eu"}, Name: "orders"}
		observer, err := eventlog.NewObserver(shop, func(context.Context, eventlog.Delivery) error { return nil }, eventlog.ObserverOptions{Name: "index", Sequence: orders})
		require.NoError(f, err)
		stops = append(stops,
			f.work(struct{ *memory.Store }{shop.Store}, home, "bill", "mail"),
			f.start(relay.New(f.open("shop"), nowhere, relay.Options{Kinds: []string{"paid"}}).Run), // through a second store
			f.start(projection.New(shop, "totals", noFacts, projection.Options{}).Run),
			f.start(observer.Run),
			f.start(func(ctx context.Context) error {
				handle := func(context.Context, *memory.Tx, ack.Message) (struct{}, error) { return struct{}{}, nil }
				return ack.Once(ctx, ack.Jobs(shop, countersign.Scope{}, "ship"), shop.Store, "shipping", handle, ack.Options{})
			}),
		)
		list := f.list()
		require.Len(f, list.Processes, 1)
		p := list.Processes[0]
		host, err := os.Hostname()
		require.NoError(f, err)
		assert.Equal(f, []any{"shop", "v1", host, os.Getpid(), false}, []any{p.Name, p.Version, p.Host, p.PID, p.Silent})
		assert.NotEmpty(f, p.Library)
		assert.ElementsMatch(f, []ops.Duty{
			{Kind: ops.TriggerPlace, Scope: home, Names: []string{"bill", "mail", "ship"}},
			{Kind: ops.RelayPlace, Names: []string{"paid"}},
			{Kind: ops.ProjectionPlace, Scope: projection.Feed().Namespace.Scope(), Sequence: projection.Feed().Name, Names: []string{"totals"}},
			{Kind: ops.ObserverPlace, Scope: orders.Namespace.Scope(), Sequence: "orders", Names: []string{"index"}},
			{Kind: "consumer", Names: []string{"shipping"}},
		}, p.Duties)

		last := stops[1]
		for _, stop := range append(stops[:1], stops[2:]...) { // the first one has had the turn to write
			stop()
		}
		time.Sleep(time.Hour)
		p = f.list().Processes[0]
		assert.False(f, p.Silent)
		assert.Equal(f, []ops.Duty{{Kind: ops.TriggerPlace, Scope: home, Names: []string{"bill", "mail"}}}, p.Duties)
		last()
		assert.Empty(f, f.rowSizes())
	})
}

func TestWorkThatNoListedProcessHandlesIsMarked(t *testing.T) {
	withFleet(t, func(f fleet) {
		for _, tenant := range []string{"a", "b"} {
			f.record("mail", occurrence.RecordOptions{Scope: queueOfTenant(tenant), Delay: 24 * time.Hour})
		}
		_, err := flow.Define[string, string]("checkout", flow.Options{}).Start(f.Context(), f.db, "", nil)
		require.NoError(f, err)
		require.NoError(f, relay.Send(f.Context(), f.db, relay.Message{Kind: "paid"}))
		all := f.unhandled()
		require.Len(f, all, 4)
		ofFlow := all[0]
		require.Contains(f, ofFlow, "checkout")

		old := f.open("old")
		f.work(old, queueOfTenant("a"), "mail")
		hangs := relay.PublisherFunc(func(ctx context.Context, _ relay.Publication) error {
			<-ctx.Done()
			return ctx.Err()
		})
		f.start(relay.New(old, hangs, relay.Options{Logger: slog.New(slog.DiscardHandler)}).Run)
		assert.Equal(f, []string{ofFlow, "b/mail"}, f.unhandled())

		stopNew := f.work(f.open("new"), queueOfTenant(""), "mail")
		assert.Equal(f, []string{ofFlow}, f.unhandled(), "a worker of the event store has all tenants")
		stopNew()
		assert.Equal(f, []string{ofFlow, "b/mail"}, f.unhandled(), "a deployment has taken the kind away")

		old.isCutOff.Store(true)
		time.Sleep(4 * time.Minute)
		assert.Equal(f, all, f.unhandled())
		assert.True(f, f.list().Processes[0].Silent)
		old.isCutOff.Store(false)
		time.Sleep(time.Minute)
		assert.Equal(f, []string{ofFlow, "b/mail"}, f.unhandled())
	})
}

func TestCrashLoopLeavesFewRows(t *testing.T) {
	withFleet(t, func(f fleet) {
		f.work(f.open("lasting"), countersign.Scope{}, "mail")
		const crashes = 150
		for i := range crashes {
			p := f.open(fmt.Sprint("crash-", i))
			stop := f.work(p, countersign.Scope{}, "mail")
			time.Sleep(time.Second)
			p.isCutOff.Store(true)
			stop()
			time.Sleep(29 * time.Second)
		}
		list := f.list().Processes
		assert.InDelta(f, 105, len(list), 5)
		assert.Len(f, f.rowSizes(), len(list))
		assert.Equal(f, fmt.Sprint("crash-", crashes-len(list)+1), list[len(list)-1].Name, "the latest are kept")
		assert.Equal(f, "lasting", list[5].Name, "it comes after those that have only just died")
	})
}

func TestLargeProcessHasASmallRowAndMayHandleAnything(t *testing.T) {
	withFleet(t, func(f fleet) {
		kinds := make([]string, 900)
		for i := range kinds {
			kinds[i] = fmt.Sprintf("a-rather-long-name-%03d", i)
		}
		large := f.open("large")
		f.work(large, queueOfTenant("a"), kinds...)
		for i := range 200 {
			f.work(large, queueOfTenant(fmt.Sprint("tenant-", i)), "mail")
		}
		f.record(kinds[len(kinds)-1], occurrence.RecordOptions{Scope: queueOfTenant("a"), Delay: time.Hour})
		f.record("mail", occurrence.RecordOptions{Scope: queueOfTenant("tenant-99"), Delay: time.Hour})
		f.record("mail", occurrence.RecordOptions{Scope: queueOfTenant("tenant-98")})
		require.NoError(f, relay.Send(f.Context(), f.db, relay.Message{Kind: "paid"}))
		assert.Equal(f, []string{"/paid"}, f.unhandled())
		assert.Empty(f, f.list().Unlisted)
		sizes := f.rowSizes()
		require.Len(f, sizes, 1)
		assert.Less(f, sizes[0], 12<<10)
	})
}

func TestReportsUseUpNoFaultOfATest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		database := countersigntest.Memory(t)
		f := fleet{T: t, db: database.Open()}
		idle := relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })
		database.FailCommits(countersigntest.Unavailable)
		stop := f.start(relay.New(f.db, idle, relay.Options{}).Run)
		assert.Len(t, f.list().Processes, 1)
		stop()
		assert.ErrorIs(t, relay.Send(t.Context(), f.db, relay.Message{Kind: "paid"}), countersign.ErrRetryable)
	})
}

func TestBusyDatabaseHoldsUpAStopForASecondAtMost(t *testing.T) {
	withFleet(t, func(f fleet) {
		shop := f.open("shop")
		stop := f.work(shop, countersign.Scope{}, "mail")
		require.Len(f, f.list().Processes, 1)
		require.NoError(f, shop.InTx(f.Context(), func(context.Context, *memory.Tx) error {
			began := time.Now()
			stop()
			assert.LessOrEqual(f, time.Since(began), time.Second)
			return nil
		}))
	})
}

func TestLeasesLeadToTheirProcesses(t *testing.T) {
	withFleet(t, func(f fleet) {
		f.record("mail", occurrence.RecordOptions{ID: "of-the-shop"})
		f.record("bill", occurrence.RecordOptions{})
		f.work(f.open("shop"), countersign.Scope{}, "mail")
		_, err := f.db.ClaimOccurrences(f.Context(), occurrence.ClaimOccurrences{Worker: "older", Triggers: []string{"bill"}, Lease: time.Minute})
		require.NoError(f, err)
		list := f.list()
		assert.Equal(f, []string{"older"}, list.Unlisted)
		for _, name := range []string{"shop", list.Processes[0].Host} {
			page, err := ops.Search(f.Context(), f.db, name)
			require.NoError(f, err)
			require.Len(f, page.Items, 1)
			assert.Contains(f, page.Items[0].Title, "of-the-shop")
		}
		time.Sleep(time.Minute)
		assert.Empty(f, f.list().Unlisted, "its lease has ended")
	})
}

func TestProcessesAreSoundAndAreNotCopied(t *testing.T) {
	withFleet(t, func(f fleet) {
		f.work(f.open("old"), countersign.Scope{}, "mail")
		require.Len(f, f.list().Processes, 1)
		violations, err := storeadmin.Verify(f.Context(), f.db.Store, nil)
		require.NoError(f, err)
		assert.Empty(f, violations)
		var export bytes.Buffer
		require.NoError(f, storeadmin.Export(f.Context(), f.db.Store, &export))

		medium := memory.NewMedium()
		target := fleet{T: f.T, medium: medium, db: memory.Open(medium)}
		idle := relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })
		target.start(relay.New(target.open("new"), idle, relay.Options{}).Run)
		require.Len(f, target.list().Processes, 1)
		require.NoError(f, storeadmin.Import(f.Context(), target.db.Store, &export))
		list := target.list().Processes
		require.Len(f, list, 1)
		assert.Equal(f, "new", list[0].Name)
	})
}

func TestNameProcessRefusesBadInput(t *testing.T) {
	db := memory.New()
	assert.ErrorIs(t, ops.NameProcess(db, "a\x00b", ""), countersign.ErrRefused)
	assert.ErrorIs(t, ops.NameProcess(db, "", strings.Repeat("v", 1<<20)), countersign.ErrRefused)
	assert.ErrorIs(t, ops.NameProcess(nil, "shop", ""), countersign.ErrMalformed)
	assert.ErrorIs(t, ops.NameProcess((*memory.Store)(nil), "shop", ""), countersign.ErrMalformed)
	assert.ErrorIs(t, ops.NameProcess(&memory.Store{}, "shop", ""), countersign.ErrMalformed)
}
