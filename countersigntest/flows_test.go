package countersigntest_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const day = 24 * time.Hour

var (
	parent      = flow.Define[string, string]("parent", flow.Options{})
	child       = flow.Define[string, string]("child", flow.Options{})
	approved    = flow.NewSignal[string]("approved")
	errDeclined = flow.NewError("declined")
	errBusy     = errors.New("busy")
)

type handler = func(f *flow.Run, input string) (string, error)

// A ledger is a provider that books each request.
type ledger struct{ entries []entry }

type entry struct{ key, what string }

func (l *ledger) book(what string) func(context.Context, string) (string, error) {
	return func(_ context.Context, key string) (string, error) {
		l.entries = append(l.entries, entry{key, what})
		return what, nil
	}
}

// bookOnce honours the key.
func (l *ledger) bookOnce(what string) func(context.Context, string) (string, error) {
	return func(ctx context.Context, key string) (string, error) {
		if _, found, _ := l.find(ctx, key); found {
			return what, nil
		}
		return l.book(what)(ctx, key)
	}
}

func (l *ledger) find(_ context.Context, key string) (what string, found bool, err error) {
	i := slices.IndexFunc(l.entries, func(e entry) bool { return e.key == key })
	if i < 0 {
		return "", false, nil
	}
	return l.entries[i].what, true, nil
}

func (l *ledger) refund(ctx context.Context, key, what string) error {
	_, err := l.book("-"+what)(ctx, key)
	return err
}

func failWith(err error) func(context.Context, string) (string, error) {
	return func(context.Context, string) (string, error) { return "", err }
}

func quietWorker(db occurrence.Queue, scope countersign.Scope) *occurrence.Worker {
	return occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
}

// A world has one flow of the kind parent.
type world struct {
	*countersigntest.Database[*memory.Store]
	t      testing.TB
	db     *memory.Store
	worker *occurrence.Worker
	ref    flow.Ref[string]
	began  time.Time
	bank   ledger
}

func newWorld(t testing.TB) *world {
	test := countersigntest.Memory(t)
	w := &world{Database: test, t: t, db: test.Open(), began: test.Now()}
	var err error
	w.ref, err = parent.Start(t.Context(), w.db, "input", &occurrence.RecordOptions{ID: "order"})
	require.NoError(t, err)
	return w
}

func (w *world) deploy(h handler, forChildren ...handler) *occurrence.Worker {
	w.worker = quietWorker(w.db, countersign.DefaultScope())
	parent.Handle(w.worker, h)
	for _, h := range forChildren {
		child.Handle(w.worker, h)
	}
	return w.worker
}

func (w *world) elapsed() time.Duration { return w.Now().Sub(w.began) }

func (w *world) approve(value string) {
	require.NoError(w.t, approved.Send(w.t.Context(), w.db, w.ref, value))
}

func (w *world) requireResult(want string) {
	got, err := w.ref.Wait(w.t.Context(), w.db)
	require.NoError(w.t, err)
	require.Equal(w.t, want, got)
}

func sleeper(f *flow.Run, input string) (string, error) { return input, flow.Sleep(f, "sleep", 30*day) }

// remind waits for an approval twice.
func remind(f *flow.Run, _ string) (string, error) {
	answer, err := approved.Await(f, "first", 7*day)
	if errors.Is(err, flow.ErrTimeout) {
		answer, err = approved.Await(f, "second", 7*day)
		answer += " after a reminder"
	}
	return answer, err
}

func TestRunFlowsPassesSleepsRetriesAndChildren(t *testing.T) {
	w := newWorld(t)
	attempts := 0
	w.deploy(func(f *flow.Run, _ string) (string, error) {
		c, err := child.StartChild(f, "child", "slept")
		if err != nil {
			return "", err
		}
		if _, err := c.Wait(f, "wait"); err != nil {
			return "", err
		}
		_, err = flow.Step(f, "flaky", func(context.Context, string) (string, error) {
			if attempts++; attempts < 6 {
				return "", errBusy
			}
			return "", nil
		})
		if err != nil {
			return "", err
		}
		return approved.Await(f, "approval", time.Second)
	}, sleeper)

	waiting := w.RunFlows(w.worker)
	require.Len(t, waiting, 1)
	assert.Contains(t, waiting[0].WaitsFor, `signal "approved"`)
	assert.Equal(t, 30*day+31*time.Second, w.elapsed())

	w.approve("yes")
	assert.Empty(t, w.RunFlows(w.worker))
	w.requireResult("yes")
}

func TestRunFlowsStopsBeforeATimeoutWhileAnotherFlowSleeps(t *testing.T) {
	w := newWorld(t)
	w.deploy(remind, sleeper)
	_, err := child.Start(t.Context(), w.db, "", nil)
	require.NoError(t, err)

	assert.Len(t, w.RunFlows(w.worker), 2)
	w.approve("yes")
	assert.Empty(t, w.RunFlows(w.worker))
	w.requireResult("yes")
	assert.Equal(t, 30*day, w.elapsed())
}

func TestRunFlowsForLetsOnlyTheTimeoutsWithinItFire(t *testing.T) {
	for length, want := range map[time.Duration]string{7*day - time.Second: "yes", 7 * day: "yes after a reminder", 13 * day: "yes after a reminder"} {
		w := newWorld(t)
		assert.Len(t, w.RunFlowsFor(w.deploy(remind), length), 1)
		assert.Equal(t, length, w.elapsed())
		w.approve("yes")
		w.FinishFlows(w.worker)
		w.requireResult(want)
	}
}

func TestFinishFlowsLetsAllTimeoutsFire(t *testing.T) {
	w := newWorld(t)
	w.FinishFlows(w.deploy(remind))
	_, err := w.ref.Wait(t.Context(), w.db)
	assert.ErrorIs(t, err, flow.ErrTimeout)
	assert.Equal(t, 14*day, w.elapsed())
}

func TestFinishFlowsRunsTheJobThatSendsTheSignal(t *testing.T) {
	w := newWorld(t)
	w.deploy(func(f *flow.Run, _ string) (string, error) { return approved.Await(f, "approval", 0) })
	approval := occurrence.Define[string]("approve", occurrence.JobOptions{})
	approval.Handle(w.worker, func(ctx context.Context, answer string, _ occurrence.Claimed) error {
		return approved.Send(ctx, w.db, w.ref, answer)
	})
	_, err := approval.Record(t.Context(), w.db, "yes", &occurrence.RecordOptions{Delay: day})
	require.NoError(t, err)
	w.FinishFlows(w.worker)
	w.requireResult("yes")
}

func TestFinishFlowsWaitsForOrderKeysAndRateLimitsInAllQueues(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	limited := flow.Define[string, string]("limited", flow.Options{RateLimit: occurrence.RateLimit{Count: 1, Period: time.Hour}})
	worker := quietWorker(db, countersign.Scope{EventStore: countersign.DefaultScope().EventStore})
	limited.Handle(worker, sleeper)
	tenant := countersign.DefaultScope()
	tenant.Namespace = "tenant"
	for _, key := range []string{"a", "a", "", ""} {
		_, err := limited.Start(t.Context(), db, "", &occurrence.RecordOptions{Scope: tenant, OrderKey: key})
		require.NoError(t, err)
	}
	test.FinishFlows(worker)
	for _, job := range countersigntest.Jobs[string](t, db, limited.Trigger(), 4, tenant) {
		assert.Equal(t, occurrence.Completed, job.State)
	}
}

func TestRunFlowsGoesOnAfterAKillAndAfterAHold(t *testing.T) {
	w := newWorld(t)
	assert.Empty(t, w.RunFlows(w.deploy(func(*flow.Run, string) (string, error) { w.Kill(); return "", nil })))

	w.db = w.Open()
	w.Advance(occurrence.DefaultLease)
	held := countersigntest.Work(t, w.deploy(func(*flow.Run, string) (string, error) { return "", errBusy })).Failed
	require.Len(t, held, 1)
	assert.False(t, held[0].HeldSince.IsZero())

	assert.Empty(t, w.RunFlows(w.deploy(sleeper)))
	w.requireResult("input")
}

func TestFlowThatNeedsAPersonFailsTheTest(t *testing.T) {
	tier.Slow(t)
	startChild := func(f *flow.Run, _ string) (string, error) {
		c, err := child.StartChild(f, "part", "")
		if err != nil {
			return "", err
		}
		return c.Wait(f, "wait")
	}
	plainError := func(*flow.Run, string) (string, error) { return "", errBusy }
	for want, handlers := range map[string][]handler{
		`flow "parent" with id "order": the flow is held until you deploy other code`: {plainError},
		`flow "child" (the child of step "part"): the flow is held`:                   {startChild, plainError},
		`flow "child" (the child of step "part") is due, and the worker does not run`: {startChild},
		`step "ship" has used up its 10 attempts`: {func(f *flow.Run, _ string) (string, error) {
			return flow.Step(f, "ship", failWith(errBusy))
		}},
		`the call of step "charge" is in doubt, and has no look-up`: {func(f *flow.Run, _ string) (string, error) {
			return flow.Call(f, "charge", failWith(errBusy), nil)
		}},
		`the call of step "charge" is in doubt, and its look-up keeps failing`: {func(f *flow.Run, _ string) (string, error) {
			return flow.Call(f, "charge", failWith(errBusy), func(context.Context, string) (string, bool, error) { return "", false, errBusy })
		}},
		"would wait for ever:\n\t" + `flow "parent" with id "order" waits for signal "approved"`: {func(f *flow.Run, _ string) (string, error) {
			return approved.Await(f, "approval", 0)
		}},
		"has not ended after 2000 runs": {func(f *flow.Run, _ string) (string, error) {
			return flow.Step(f, "ship", failWith(errBusy), flow.Attempts(1_000_000))
		}},
	} {
		assert.Contains(t, failures(t, func(t testing.TB) {
			w := newWorld(t)
			w.FinishFlows(w.deploy(handlers[0], handlers[1:]...))
		}), want)
	}
}

func TestTxThatUsesTheOuterHandleOfSQLiteFailsTheTestAtOnce(t *testing.T) {
	path := sqlitetemplate.NewFile(t)
	attempts := 0
	failed := failures(t, func(t testing.TB) {
		test := countersigntest.New(t, func(ctx context.Context, o countersigntest.Options) (*sqlite.Store, error) {
			return sqlite.Open(ctx, path, &sqlite.Options{Clock: o.Clock, Faults: o.Faults})
		})
		db := test.Open()
		worker := quietWorker(db, countersign.DefaultScope())
		parent.Handle(worker, func(f *flow.Run, _ string) (string, error) {
			return flow.Tx(f, db, "reserve", func(ctx context.Context, _ *sqlite.Tx) (string, error) {
				attempts++
				_, err := db.DB().ExecContext(ctx, "PRAGMA busy_timeout = 1; CREATE TABLE stock (books INTEGER)")
				return "", err
			})
		})
		_, err := parent.Start(t.Context(), db, "", &occurrence.RecordOptions{ID: "order"})
		require.NoError(t, err)
		test.RunFlows(worker)
	})
	assert.Contains(t, failed, `step "reserve" of flow "parent" with id "order" waits for its own transaction`)
	assert.Equal(t, 1, attempts)
}

func TestFlowThatGetsNoFurtherFailsTheTest(t *testing.T) {
	assert.Contains(t, failures(t, func(t testing.TB) {
		w := newWorld(t)
		refuse := func(occurrence.Handler) occurrence.Handler {
			return func(context.Context, occurrence.Claimed) error { return errBusy }
		}
		worker := occurrence.NewWorker(w.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler), Middleware: []func(occurrence.Handler) occurrence.Handler{refuse}})
		parent.Handle(worker, sleeper)
		w.RunFlows(worker)
	}), "fails again and again")
}

func TestWorkAndJobsKnowFlows(t *testing.T) {
	w := newWorld(t)
	w.deploy(func(f *flow.Run, _ string) (string, error) {
		if err := flow.Sleep(f, "sleep", day); err != nil {
			return "", err
		}
		return "", fmt.Errorf("%w: no money", errDeclined)
	})
	assert.Len(t, countersigntest.Work(t, w.worker).Postponed, 1)
	assert.Equal(t, "input", countersigntest.Jobs[string](t, w.db, parent.Trigger(), 1)[0].Payload)
	assert.Contains(t, failures(t, func(t testing.TB) { countersigntest.Jobs[string](t, w.db, "parent", 1) }),
		`flow parent "order" (waits for the end of the sleep in step "sleep"), whose Trigger is "countersign.flow:parent"`)

	w.Advance(day)
	handled := countersigntest.Work(t, w.worker)
	assert.Empty(t, handled.Done)
	require.Len(t, handled.Failed, 1)
	assert.Contains(t, handled.Failed[0].LastError, "no money")
}
