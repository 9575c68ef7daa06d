package countersigntest_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// crash runs CrashFlows for the handlers that deploy makes in each run. It returns the failures, and the number of runs.
func crash(t *testing.T, deploy func(w *world)) (failed string, runs int) {
	failed = failures(t, func(t testing.TB) {
		countersigntest.CrashFlows(t, func(t testing.TB) any {
			runs++
			w := newWorld(t)
			deploy(w)
			w.FinishFlows(w.worker)
			return w.bank
		})
	})
	return failed, runs
}

func TestCrashFlowsFindsMistakes(t *testing.T) {
	tier.Slow(t)
	const order = ` of flow "parent" with id "order"`
	lookUpWith := func(found bool, err error) func(context.Context, string) (string, bool, error) {
		return func(context.Context, string) (string, bool, error) { return "", found, err }
	}
	coin := false
	for name, c := range map[string]struct {
		handler func(w *world, f *flow.Run) (string, error)
		want    []string
	}{
		"a call does not send its key": {func(w *world, f *flow.Run) (string, error) {
			return flow.Call(f, "charge", func(ctx context.Context, _ string) (string, error) { return w.bank.book("charge")(ctx, "") }, w.bank.find)
		}, []string{`the call of step "charge"` + order + ` would be made twice`, `a crash after step "charge"`}},

		"a call that loses its own answer does not send its key, and its look-up guesses": {func(w *world, f *flow.Run) (string, error) {
			return flow.Call(f, "charge", func(ctx context.Context, _ string) (string, error) {
				_, _ = w.bank.book("charge")(ctx, "")
				return "", errBusy
			}, lookUpWith(true, nil))
		}, []string{`the call of step "charge"` + order + ` is skipped`, `a crash just before the call of step "charge"`}},

		"a look-up always fails": {func(w *world, f *flow.Run) (string, error) {
			return flow.Call(f, "charge", w.bank.book("charge"), lookUpWith(false, errBusy))
		}, []string{"its look-up keeps failing", `a crash just before the call of step "charge"`}},

		"a look-up finds a call that was refused": {func(w *world, f *flow.Run) (string, error) {
			return flow.Call(f, "charge", func(ctx context.Context, key string) (string, error) {
				_, _ = w.bank.bookOnce("refusal")(ctx, key)
				return "", errDeclined
			}, w.bank.find)
		}, []string{`a crash after step "charge"`, `first run: step "charge" (Call) has failed with "declined"`, `this run:  step "charge" (Call) has succeeded`}},

		"the look-up of an undo misses it": {func(w *world, f *flow.Run) (string, error) {
			_, err := flow.Call(f, "charge", w.bank.book("charge"), w.bank.find, flow.Undo(w.bank.refund, func(context.Context, string) (bool, error) { return false, nil }))
			return "", errors.Join(err, errDeclined)
		}, []string{`the call of the undo of step "charge"` + order + ` would be made twice`}},

		"a provider ignores the key": {func(w *world, f *flow.Run) (string, error) {
			return flow.Step(f, "ship", w.bank.book("parcel"))
		}, []string{`a crash after step "ship"` + order, `extra:   books.entries[1] = {key: "<the key of step "ship"`, "Otherwise use Call"}},

		"a step makes up its own key": {func(w *world, f *flow.Run) (string, error) {
			return flow.Step(f, "ship", func(ctx context.Context, _ string) (string, error) {
				return w.bank.bookOnce("parcel")(ctx, fmt.Sprint("key-", len(w.bank.entries)))
			})
		}, []string{`a crash after step "ship"`, `extra:   books.entries[1] = {key: "key-1", what: "parcel"}`}},

		"a repeatable step has an effect": {func(w *world, f *flow.Run) (string, error) {
			return flow.Step(f, "read", w.bank.book("mail"), flow.Repeatable)
		}, []string{`a crash after step "read"`, "the books differ"}},

		"a step of a child repeats": {func(_ *world, f *flow.Run) (string, error) {
			_, err := child.StartChild(f, "part", "")
			return "", err
		}, []string{`a crash after step "mail" of flow "child" (the child of step "part"` + order + ")", "extra:   books.entries[] = "}},

		"the handler has an effect": {func(w *world, _ *flow.Run) (string, error) {
			return w.bank.book("mail")(context.Background(), "")
		}, []string{"a crash before the end" + order, "the books differ", "no effect outside of its steps"}},

		"a Tx calls another system": {func(w *world, f *flow.Run) (string, error) {
			return flow.Tx(f, w.db, "reserve", func(ctx context.Context, _ *memory.Tx) (string, error) { return w.bank.book("mail")(ctx, "") })
		}, []string{`a crash after step "reserve"`, "the books differ", "only through its tx"}},

		"the result comes from a variable that a step sets": {func(_ *world, f *flow.Run) (label string, err error) {
			_, err = flow.Step(f, "ship", func(context.Context, string) (bool, error) { label = "label"; return true, nil })
			return label, err
		}, []string{`the result` + order + ` is "\"label\"" before the crash, and "\"\"" after it`}},

		"a name has the date": {func(w *world, f *flow.Run) (string, error) {
			return flow.Step(f, fmt.Sprint("bill-", int(w.elapsed()/day)), w.bank.bookOnce("bill"))
		}, []string{"does something else when it runs again at a later time", `The history has "bill-0"`, `"bill-400"`}},

		"a branch depends on the time": {func(w *world, f *flow.Run) (string, error) {
			if w.elapsed() > 30*day {
				return "", errDeclined
			}
			return flow.Step(f, "ship", w.bank.bookOnce("parcel"))
		}, []string{"at a later time", `The history has "ship"`}},

		"a name is random": {func(w *world, f *flow.Run) (string, error) {
			return flow.Step(f, "ship-"+rand.Text(), w.bank.bookOnce("parcel"))
		}, []string{"in a second run without faults, the steps" + order + " differ", `first run: step "ship-`}},

		"a branch depends on chance": {func(w *world, f *flow.Run) (string, error) {
			if coin = !coin; coin {
				return "", nil
			}
			return flow.Step(f, "ship", w.bank.bookOnce("parcel"))
		}, []string{"in a second run without faults", "first run: the flow has succeeded", `this run:  step "ship"`}},
	} {
		t.Run(name, func(t *testing.T) {
			failed, _ := crash(t, func(w *world) {
				w.deploy(func(f *flow.Run, _ string) (string, error) { return c.handler(w, f) },
					func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "mail", w.bank.book("mail")) })
			})
			for _, want := range c.want {
				assert.Contains(t, failed, want)
			}
		})
	}
}

// None of these may raise a false alarm.
func TestCrashFlowsPassesRightFlows(t *testing.T) {
	tier.Slow(t)
	type receipt struct{ Text, More string }
	mail := func(w *world) handler {
		return func(f *flow.Run, to string) (string, error) {
			return flow.Call(f, "mail", w.bank.book(to), w.bank.find)
		}
	}
	for name, h := range map[string]func(w *world, f *flow.Run) (string, error){
		"a call and its undo have no look-up": func(w *world, f *flow.Run) (string, error) {
			if _, err := flow.Call(f, "charge", w.bank.book("charge"), nil, flow.Undo(w.bank.refund, nil)); err != nil {
				return "", err
			}
			return flow.Call(f, "refused", failWith(errDeclined), nil)
		},
		"a call without a look-up has a long result": func(w *world, f *flow.Run) (string, error) {
			got, err := flow.Call(f, "charge", func(context.Context, string) (receipt, error) { return receipt{Text: strings.Repeat("x", 2000)}, nil }, nil)
			if err != nil {
				return "", err
			}
			return flow.Step(f, "ship", w.bank.bookOnce(got.Text))
		},
		"steps have one attempt": func(w *world, f *flow.Run) (string, error) {
			if _, err := flow.Call(f, "charge", w.bank.book("charge"), w.bank.find, flow.Attempts(1)); err != nil {
				return "", err
			}
			return flow.Step(f, "ship", w.bank.bookOnce("parcel"), flow.Attempts(1), flow.Optional)
		},
		"optional steps always fail": func(_ *world, f *flow.Run) (string, error) {
			if _, err := flow.Step(f, "hint", failWith(errBusy), flow.Attempts(2), flow.Optional); !flow.IsFinal(err) {
				return "", err
			}
			return flow.Call(f, "text", failWith(flow.NotDone("busy")), nil, flow.Attempts(2), flow.Optional)
		},
		"a look-up lags": func(w *world, f *flow.Run) (string, error) {
			return flow.Call(f, "charge", w.bank.book("charge"), func(ctx context.Context, key string) (string, bool, error) {
				what, found, err := w.bank.find(ctx, key)
				return what, found && w.elapsed() > 20*time.Minute, err
			}, flow.LookUpLag(time.Hour))
		},
		"a sleep lasts until a date": func(w *world, f *flow.Run) (string, error) {
			return "", flow.Sleep(f, "sleep", 30*day-w.elapsed())
		},
		"a parent fails before its children have run": func(w *world, f *flow.Run) (string, error) {
			for _, name := range []string{"ann", "bob"} {
				if _, err := child.StartChild(f, name, name); err != nil {
					return "", err
				}
			}
			return flow.Call(f, "charge", failWith(errDeclined), w.bank.find)
		},
		"a parent has a short timeout while its children work": func(_ *world, f *flow.Run) (string, error) {
			for _, name := range []string{"ann", "bob"} {
				if _, err := child.StartChild(f, name, name); err != nil {
					return "", err
				}
			}
			return approved.Await(f, "approval", time.Millisecond)
		},
	} {
		t.Run(name, func(t *testing.T) {
			failed, _ := crash(t, func(w *world) {
				w.deploy(func(f *flow.Run, _ string) (string, error) { return h(w, f) }, mail(w))
			})
			assert.Empty(t, failed)
		})
	}
}

// The parent fails while one child has completed, one sleeps, and one has a child of its own.
func TestCrashFlowsPassesAFamilyThatIsUndone(t *testing.T) {
	tier.Slow(t)
	giveBack := flow.Define[string, string]("give-back", flow.Options{Concurrency: 1})
	countersigntest.CrashFlows(t, func(t testing.TB) any {
		w := newWorld(t)
		w.deploy(func(f *flow.Run, _ string) (string, error) {
			for _, name := range []string{"quick", "slow", "nested"} {
				if _, err := child.StartChild(f, name, name, flow.UndoChild(giveBack)); err != nil {
					return "", err
				}
			}
			_, err := approved.Await(f, "approval", 7*day)
			return "", errors.Join(err, errDeclined)
		}, func(f *flow.Run, input string) (string, error) {
			if input == "nested" {
				c, err := child.StartChild(f, "inner", "slow")
				if err != nil {
					return "", err
				}
				return c.Wait(f, "wait")
			}
			_, err := flow.Step(f, "book", w.bank.bookOnce(input), flow.UndoStep(func(ctx context.Context, key, what string) error {
				_, err := w.bank.bookOnce("-"+what)(ctx, key)
				return err
			}))
			if err != nil || input == "quick" {
				return input, err
			}
			return sleeper(f, input)
		})
		giveBack.Handle(w.worker, func(f *flow.Run, what string) (string, error) {
			return flow.Step(f, "give-back", w.bank.bookOnce("-"+what))
		})
		w.RunFlows(w.worker)
		w.approve("yes")
		w.FinishFlows(w.worker)

		var booked []string
		for _, e := range w.bank.entries {
			booked = append(booked, e.what)
		}
		require.ElementsMatch(t, []string{"quick", "slow", "slow", "-slow", "-slow", "-quick"}, booked)
		return w.bank
	})
}

func TestCrashFlowsMakesFourRunsForEachCall(t *testing.T) {
	tier.Slow(t)
	for _, calls := range []int{1, 5} {
		failed, runs := crash(t, func(w *world) {
			w.deploy(func(f *flow.Run, _ string) (string, error) {
				for i := range calls {
					if _, err := flow.Call(f, fmt.Sprint("charge-", i), w.bank.book("charge"), w.bank.find); err != nil {
						return "", err
					}
				}
				return "", nil
			})
		})
		assert.Empty(t, failed)
		assert.Equal(t, 2+4*calls+1, runs)
	}
}

func TestCrashFlowsRecoversInWorkAndKnowsFlowsWithRandomIDs(t *testing.T) {
	tier.Slow(t)
	scenario := func(ship func(*ledger, string) func(context.Context, string) (string, error)) func(testing.TB) {
		return func(t testing.TB) {
			countersigntest.CrashFlows(t, func(t testing.TB) any {
				w := newWorld(t)
				w.deploy(func(f *flow.Run, input string) (string, error) {
					if _, err := flow.Call(f, "charge", w.bank.book(input), w.bank.find, flow.Undo(w.bank.refund, nil)); err != nil {
						return "", err
					}
					if err := flow.Sleep(f, "sleep", day); err != nil {
						return "", err
					}
					return flow.Step(f, "ship", ship(&w.bank, "parcel"))
				})
				_, err := parent.Start(t.Context(), w.db, "other", nil)
				require.NoError(t, err)
				require.Len(t, countersigntest.Work(t, w.worker).Postponed, 2)
				require.NoError(t, w.ref.Cancel(t.Context(), w.db, "in its sleep"))
				require.Empty(t, w.RunFlowsFor(w.worker, day))
				return &w.bank
			})
		}
	}
	assert.Empty(t, failures(t, scenario((*ledger).bookOnce)))
	assert.Contains(t, failures(t, scenario((*ledger).book)), `a crash after step "ship"`)
}

func TestCrashFlowsRefusesAScenarioThatProvesNothing(t *testing.T) {
	tier.Slow(t)
	outer := newWorld(t)
	var shared ledger
	for want, scenario := range map[string]func(t testing.TB) any{
		"the scenario is nil":           nil,
		"the scenario has run no flow":  func(t testing.TB) any { return newWorld(t).bank },
		"must make a new database":      func(t testing.TB) any { return countersigntest.Work(t, outer.deploy(sleeper)) },
		"must return its books":         func(t testing.TB) any { w := newWorld(t); w.FinishFlows(w.deploy(sleeper)); return nil },
		"failed in a run with no fault": func(t testing.TB) any { t.Fatalf("its own check"); return nil },
		"Make all fakes inside": func(t testing.TB) any {
			w := newWorld(t)
			w.FinishFlows(w.deploy(func(f *flow.Run, _ string) (string, error) { return flow.Call(f, "charge", shared.book("charge"), nil) }))
			return shared
		},
	} {
		assert.Contains(t, failures(t, func(t testing.TB) { countersigntest.CrashFlows(t, scenario) }), want)
	}
}

func TestBooksCanBeAnyValue(t *testing.T) {
	type fake struct {
		*world
		mu     sync.Mutex
		self   *fake
		at     time.Time
		hook   func()
		mails  atomic.Int64
		byUser map[string][]*[]byte
	}
	for want, repeat := range map[string]func(f *fake){
		"":                                 func(f *fake) { f.at = f.at.Add(time.Second) },
		"missing: books[1].mails.v = 1":    func(f *fake) { f.mails.Add(1) },
		`books[1].byUser["ann"][1] = "hi"`: func(f *fake) { f.byUser["ann"] = append(f.byUser["ann"], new([]byte("hi"))) },
	} {
		failed := failures(t, func(t testing.TB) {
			countersigntest.CrashFlows(t, func(t testing.TB) any {
				f := &fake{world: newWorld(t), hook: func() {}, byUser: map[string][]*[]byte{}}
				f.self = f
				f.FinishFlows(f.deploy(func(*flow.Run, string) (string, error) {
					f.mu.Lock()
					defer f.mu.Unlock()
					f.hook()
					repeat(f)
					return "", nil
				}))
				return []any{nil, f}
			})
		})
		assert.Contains(t, failed, want)
		assert.Equal(t, want == "", failed == "", failed)
	}
}

// The steps of this flow need each way of recovering.
func TestCrashFlowsRecoversFromEachKindOfStep(t *testing.T) {
	countersigntest.CrashFlows(t, func(t testing.TB) any {
		test := countersigntest.Memory(t)
		db := test.Open()
		var bank ledger
		worker := quietWorker(db, countersign.DefaultScope())
		parent.Handle(worker, func(f *flow.Run, _ string) (string, error) {
			_, err := flow.Tx(f, db, "reserve", func(ctx context.Context, tx *memory.Tx) (bool, error) {
				return true, tx.Record(ctx, "send-invoice", rand.Text(), invoice{})
			})
			if err != nil {
				return "", err
			}
			if err := flow.Sleep(f, "sleep", 30*day); err != nil {
				return "", err
			}
			return flow.Call(f, "charge", bank.book("charge"), nil)
		})
		ref, err := parent.Start(t.Context(), db, "", nil)
		require.NoError(t, err)
		test.FinishFlows(worker)
		result, err := ref.Wait(t.Context(), db)
		require.NoError(t, err)
		require.Equal(t, "charge", result)
		countersigntest.Jobs[invoice](t, db, "send-invoice", 1)
		return bank
	})
}

func TestCrashFlowsFindsATxThatUsesTheOuterHandle(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	server := serverenv.Postgres.Address(t)
	failed := failures(t, func(t testing.TB) {
		countersigntest.CrashFlows(t, func(t testing.TB) any {
			test := postgrestest.New(t, server)
			db := test.Open()
			_, err := db.Pool().Exec(t.Context(), "CREATE TABLE reservations ()")
			require.NoError(t, err)
			worker := quietWorker(db, countersign.DefaultScope())
			parent.Handle(worker, func(f *flow.Run, _ string) (string, error) {
				return flow.Tx(f, db, "reserve", func(ctx context.Context, _ *postgres.Tx) (string, error) {
					_, err := db.Pool().Exec(ctx, "INSERT INTO reservations DEFAULT VALUES")
					return "", err
				})
			})
			_, err = parent.Start(t.Context(), db, "", nil)
			require.NoError(t, err)
			test.FinishFlows(worker)
			var rows int
			require.NoError(t, db.Pool().QueryRow(t.Context(), "SELECT count(*) FROM reservations").Scan(&rows))
			return rows
		})
	})
	assert.Contains(t, failed, `a crash after step "reserve"`)
	assert.Contains(t, failed, "missing: books = 1\n\textra:   books = 2")
}

func TestCrashFlowsRepeatsACleanUp(t *testing.T) {
	stay := flow.Define[string, string]("stay", flow.Options{GivesUp: true})
	deploy := func(isSafe bool) func(w *world) {
		return func(w *world) {
			w.deploy(func(*flow.Run, string) (string, error) { return "", nil })
			stay.Handle(w.worker, func(*flow.Run, string) (string, error) { return "", errDeclined })
			stay.OnGiveUp(w.worker, func(ctx context.Context, _ string, job occurrence.Claimed, _ error) error {
				free := w.bank.book("free")
				if isSafe {
					free = w.bank.bookOnce("free")
				}
				_, err := free(ctx, job.GlobalID)
				return err
			})
			ref, err := stay.Start(t.Context(), w.db, "", nil)
			require.NoError(t, err)
			require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
			_, err = stay.Start(t.Context(), w.db, "", &occurrence.RecordOptions{ID: "declined"})
			require.NoError(t, err)
		}
	}
	failed, runs := crash(t, deploy(true))
	assert.Empty(t, failed)
	assert.Equal(t, 2+2+2, runs, "no fault, the ends of two flows that run, and two clean-ups")

	failed, _ = crash(t, deploy(false))
	assert.Contains(t, failed, `a crash after the OnGiveUp of flow "stay"`)
	assert.Contains(t, failed, "the books differ")
}
