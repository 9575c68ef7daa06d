package flow_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/require"
)

// deployWithLog returns a worker with a handler for checkouts, and what it logs.
func (w *world) deployWithLog(h handler) (*occurrence.Worker, *bytes.Buffer) {
	var log bytes.Buffer
	worker := occurrence.NewWorker(w.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	checkout.Handle(worker, h)
	return worker, &log
}

func inGoroutine(do func()) {
	var group sync.WaitGroup
	group.Go(do)
	group.Wait()
}

func TestDeferredStepDoesNotBeginDuringAPanic(t *testing.T) {
	for reason, bug := range map[string]func(){"panicked: oh": func() { panic("oh") }, "its goroutine": runtime.Goexit} {
		for name, cleanUp := range map[string]func(w *world, f *flow.Run){
			"Step":  func(w *world, f *flow.Run) { _, _ = flow.Step(f, "delete", w.book("delete")) },
			"Call":  func(w *world, f *flow.Run) { _ = w.charge(f, "delete") },
			"Sleep": func(w *world, f *flow.Run) { _ = flow.Sleep(f, "pause", time.Minute); _ = w.charge(f, "delete") },
			"Since": func(w *world, f *flow.Run) { flow.Since(f, "new"); _ = w.charge(f, "delete") },
			"child": func(w *world, f *flow.Run) { _, _ = part.StartChild(f, "part", ""); _ = w.charge(f, "delete") },
		} {
			t.Run(reason+" "+name, func(t *testing.T) {
				w := newWorld(t)
				w.start()
				version := func(bug func()) *occurrence.Worker {
					return w.deploy(func(f *flow.Run, _ string) (string, error) {
						_ = w.charge(f, "create")
						defer cleanUp(w, f)
						bug()
						return flow.Step(f, "render", w.book("render"))
					})
				}
				w.work(version(bug), time.Hour)
				w.requireHeld(reason)
				held, err := flow.Check(t.Context(), version(bug))
				require.NoError(t, err)
				require.Len(t, held, 1)
				require.True(t, held[0].IsHeldNow)

				w.work(version(func() {}), time.Hour, time.Hour)
				w.requireResult("render")
				w.requireBooked("create", "render", "delete")
			})
		}
	}
}

func TestStepOfAnotherGoroutineIsMadeOnceDuringAPanic(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		defer inGoroutine(func() { _ = w.charge(f, "delete") })
		panic("oh")
	}), time.Hour)
	w.requireHeld("panicked: oh")
	w.requireBooked("delete")
}

func TestStepIsMadeIfTheHandlerRecovers(t *testing.T) {
	for name, guarded := range map[string]func(steps func()){
		"in the function that recovers": func(steps func()) {
			defer func() {
				if recover() != nil {
					steps()
				}
			}()
			panic("oh")
		},
		"in an earlier one": func(steps func()) {
			defer func() { _ = recover() }()
			defer steps()
			panic("oh")
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
				_ = w.charge(f, "card")
				var last error
				guarded(func() {
					_ = flow.Sleep(f, "pause", day)
					_ = w.charge(f, "a")
					last = w.charge(f, "b")
				})
				if last != nil {
					panic("another panic, as after a result that is nil")
				}
				return "", errDeclined
			}), day)
			w.requireFailure(errDeclined)
			w.requireBooked("card", "a", "b", "-b", "-a", "-card")
		})
	}
}

func TestDeferredStepDoesNotBeginIfAWrapperPanicsAgain(t *testing.T) {
	w := newWorld(t)
	w.start()
	version := func(bug func()) *occurrence.Worker {
		return w.deploy(func(f *flow.Run, _ string) (string, error) {
			defer func() {
				if p := recover(); p != nil {
					panic(fmt.Sprint("recovered: ", p))
				}
			}()
			defer func() { _ = w.charge(f, "delete") }()
			bug()
			return flow.Step(f, "render", w.book("render"))
		})
	}
	w.work(version(func() { panic("oh") }), time.Hour)
	w.requireHeld("recovered: oh")
	w.requireBooked()

	w.work(version(func() {}), time.Hour)
	w.requireResult("render")
	w.requireBooked("render", "delete")
}

func TestStepIsMadeIfTheHandlerRecoversAndReturnsItsError(t *testing.T) {
	for name, call := range map[string]func(step func() error) error{
		"as it is":         func(step func() error) error { return step() },
		"from a goroutine": func(step func() error) (err error) { inGoroutine(func() { err = step() }); return err },
		"as another error": func(step func() error) error {
			if step() != nil {
				return errors.New("nobody was alerted")
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			w.work(w.deploy(func(f *flow.Run, _ string) (_ string, err error) {
				defer func() {
					_ = recover()
					err = call(func() error { return w.charge(f, "alert") })
				}()
				panic("oh")
			}))
			w.requireResult("")
			w.requireBooked("alert")
		})
	}
}

func TestStepInAGoroutineIsMadeIfItsMissingResultCausesALaterPanic(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		var price string
		func() {
			defer func() {
				_ = recover()
				inGoroutine(func() { price, _ = flow.Step(f, "price", w.book("price")) })
			}()
			panic("oh")
		}()
		return price[:3], nil
	}))
	w.requireResult("pri")
	w.requireBooked("price")
}

func TestRecoveredPanicAllowsNoStepDuringAnother(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		func() {
			defer func() { _ = recover(); _ = w.charge(f, "recovered") }()
			panic("first")
		}()
		defer func() {
			p := recover()
			_ = w.charge(f, "raised again")
			panic(p)
		}()
		panic("second")
	}), time.Hour)
	w.requireHeld("panicked: second")
	w.requireBooked("recovered")
}

func TestStoredStepReplaysDuringAPanic(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		_ = w.charge(f, "card")
		return "", errors.New("a bug")
	}))
	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		defer func() { _, _ = w.charge(f, "card"), w.charge(f, "new") }()
		panic("oh")
	}))
	w.requireFailure(flow.ErrCancelled)
	w.requireBooked("card", "-card")
}

func TestCancelledFlowLogsTheDeferredStepThatItSkips(t *testing.T) {
	for _, isDeferred := range []bool{false, true} {
		w := newWorld(t)
		ref := w.start()
		worker, log := w.deployWithLog(func(f *flow.Run, _ string) (string, error) {
			_ = w.charge(f, "create")
			if isDeferred {
				defer func() { _, _ = flow.Step(f, "delete-machine", w.book("delete")) }()
			}
			return "", flow.Sleep(f, "use", day)
		})
		w.work(worker)
		require.Empty(t, log.String())
		require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
		w.work(worker)
		w.requireFailure(flow.ErrCancelled)
		w.requireBooked("create", "-create")
		if !isDeferred {
			require.Empty(t, log.String())
			continue
		}
		require.Equal(t, 1, strings.Count(log.String(), "level=WARN"))
		require.Contains(t, log.String(), "delete-machine")
		require.Contains(t, log.String(), "flow.UndoStep")
	}
}
