package flow_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var errLost = errors.New("connection reset")

func (w *world) bookAndLose(what string) func(context.Context, string) (string, error) {
	return func(ctx context.Context, key string) (string, error) {
		_, _ = w.book(what)(ctx, key)
		return "", errLost
	}
}

func TestFinalErrorOfALookUpSettlesNothing(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	isDown := true
	lookUp := func(ctx context.Context, key string) (string, bool, error) {
		if isDown {
			return "", false, errDeclined
		}
		return w.find(ctx, key)
	}
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "card", w.bookAndLose("card"), lookUp, w.refund(), flow.Optional, flow.Attempts(1))
	})
	w.work(worker, times(20, day)...)
	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
	w.work(worker, day)
	require.Equal(t, "a call that is in doubt", w.job().WaitsFor)

	isDown = false
	w.work(worker, day)
	w.requireFailure(flow.ErrCancelled)
	w.requireBooked("card", "-card")
}

func TestCallThatHadNoEffectIsNotMadeAgainAfterACancellation(t *testing.T) {
	for name, first := range map[string]error{"not done": flow.NotDone("busy"), "lost on the way": errLost} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			ref := w.start()
			calls := 0
			worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
				return flow.Call(f, "card", func(context.Context, string) (string, error) {
					calls++
					return "", first
				}, w.find, w.refund())
			})
			w.work(worker)
			require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
			w.work(worker, times(5, time.Minute)...)
			w.requireFailure(flow.ErrCancelled)
			require.Equal(t, 1, calls)
		})
	}
}

func TestLookUpThatLagsIsNotBelievedTooEarly(t *testing.T) {
	w := newWorld(t)
	w.start()
	indexedAt := w.Now().Add(50 * time.Minute)
	search := func(ctx context.Context, key string) (string, bool, error) {
		if w.Now().Before(indexedAt) {
			return "", false, nil
		}
		return w.find(ctx, key)
	}
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "card", w.bookAndLose("card"), search, flow.LookUpLag(time.Hour))
	}), times(70, time.Minute)...)
	w.requireResult("card")
	w.requireBooked("card")
}

func TestLookUpThatLagsIsBelievedInTheEnd(t *testing.T) {
	w := newWorld(t)
	w.start()
	begin := w.Now()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "card", func(ctx context.Context, key string) (string, error) {
			if w.Now().Equal(begin) {
				return "", errLost
			}
			return w.book("card")(ctx, key)
		}, w.find, flow.LookUpLag(time.Hour))
	}), times(9, 10*time.Minute)...)
	w.requireResult("card")
}

func TestFlowThatKeepsKillingItsProcessIsHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.start()
		runs := 0
		isFixed := false
		h := func(f *flow.Run, _ string) (string, error) {
			if runs++; !isFixed {
				w.Kill()
			}
			return flow.Step(f, "ship", w.book("parcel"))
		}
		for range 15 {
			_, _ = w.deploy(h).RunDue(t.Context())
			w.db = w.Open()
			w.Advance(time.Hour)
		}
		w.requireHeld("killing its process")
		require.Equal(t, 10, runs)

		isFixed = true
		w.retry()
		w.work(w.deploy(h))
		w.requireResult("parcel")
	})
}

func TestCancelIsTooLateOnceTheLedgerKnowsOfAnIrreversibleCall(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "ship", w.bookAndLose("parcel"), nil, flow.Irreversible)
	})
	w.work(worker)
	record, err := w.db.GetEvidence(t.Context(), jobstep.CallKey(w.job().ID, "ship"))
	require.NoError(t, err)
	_, err = ack.Resolve(t.Context(), w.db, ack.Resolution{Record: record, Operator: "operator", Reason: "tracked", Evidence: "parcel"})
	require.NoError(t, err)
	require.ErrorAs(t, ref.Cancel(t.Context(), w.db, ""), new(*flow.TooLateError))
	w.work(worker)
	w.requireResult("parcel")
}

// A decidingStore lets an operator decide just before the ledger hears of a call again.
type decidingStore struct {
	*memory.Store
	decide func()
}

func (s decidingStore) AdmitDelivery(ctx context.Context, req ack.AdmitDelivery) (ack.Admitted, error) {
	s.decide()
	return s.Store.AdmitDelivery(ctx, req)
}

func TestDecisionDuringARunLeavesNoAttemptThatWasNotMade(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	calls := 0
	h := func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "card", func(context.Context, string) (string, error) {
			calls++
			return "", errLost
		}, nil)
	}
	w.work(w.deploy(h))
	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))

	key := jobstep.CallKey(w.job().ID, "card")
	record, err := w.db.GetEvidence(t.Context(), key)
	require.NoError(t, err)
	db := decidingStore{w.db, sync.OnceFunc(func() {
		_, err := ack.Resolve(t.Context(), w.db, ack.Resolution{Record: record, Operator: "operator", Reason: "asked", Absent: true})
		assert.NoError(t, err)
	})}
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	checkout.Handle(worker, h)
	w.work(worker, times(2, time.Hour)...)
	w.requireFailure(flow.ErrCancelled)
	require.Equal(t, 1, calls)
	record, err = w.db.GetEvidence(t.Context(), key)
	require.NoError(t, err)
	require.Equal(t, 1, record.Attempts)
}

func TestMarkOfANilErrorDoesNotCountAsPaid(t *testing.T) {
	for _, mark := range []func(error) error{ack.NotDone, ack.NotReached, ack.Never, once.Refuse} {
		calls := 0
		w := newWorld(t)
		w.start()
		w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
			_, _ = flow.Call(f, "card", func(context.Context, string) (string, error) {
				calls++
				return "", mark(nil)
			}, w.find)
			return flow.Step(f, "ship", w.book("parcel"))
		}), times(10, time.Hour)...)
		require.Equal(t, "a call that is in doubt", w.job().WaitsFor)
		require.Equal(t, 1, calls, "it may as well have succeeded")
		w.requireBooked()
	}
}

func TestBlankResultThatTheLookUpConfirmsCounts(t *testing.T) {
	w := newWorld(t)
	w.start()
	require.Equal(t, 1, w.work(w.deploy(func(f *flow.Run, _ string) (string, error) { return flow.Call(f, "card", w.book(""), w.find) })))
	w.requireResult("")
}

func TestCallWhoseFunctionStillRunsIsNotMadeAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.start()
		arrives := make(chan struct{})
		worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
			return flow.Call(f, "card", func(ctx context.Context, key string) (string, error) {
				<-arrives
				return w.book("card")(ctx, key)
			}, w.find, flow.Timeout(time.Second))
		})
		w.work(worker, times(5, day)...)
		close(arrives)
		synctest.Wait()
		w.work(worker, day)
		w.requireResult("card")
		w.requireBooked("card")
	})
}

func TestFinalErrorOfAnAttemptThatWasCutOffIsNotBelieved(t *testing.T) {
	for name, cutOff := range map[string]func(ctx context.Context) error{
		"by the step's timeout": func(ctx context.Context) error {
			<-ctx.Done()
			return errDeclined
		},
		"by the client's timeout": func(context.Context) error { return fmt.Errorf("%w: %w", errDeclined, os.ErrDeadlineExceeded) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				w.start()
				w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
					return flow.Call(f, "card", func(ctx context.Context, key string) (string, error) {
						_, _ = w.book("card")(ctx, key)
						return "", cutOff(ctx)
					}, w.find)
				}))
				w.requireResult("card")
			})
		})
	}
}

func TestStepInsideACallHoldsTheFlowWithoutUsingAnAttempt(t *testing.T) {
	directly := func(do func()) { do() }
	for name, test := range map[string]struct {
		isUndo bool
		call   func(do func())
	}{
		"in its function":                {false, directly},
		"in a goroutine of its function": {false, inGoroutine},
		"in its undo":                    {true, directly},
		"in a goroutine of its undo":     {true, inGoroutine},
	} {
		isUndo := test.isUndo
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			isFixed := false
			worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
				book := func(ctx context.Context, key, what string, nests bool) (_ string, err error) {
					if nests && !isFixed {
						test.call(func() { err = w.charge(f, "fee") })
						return "", err
					}
					return w.book(what)(ctx, key)
				}
				undo := flow.Undo(func(ctx context.Context, key, _ string) error {
					_, err := book(ctx, key, "-card", isUndo)
					return err
				}, func(context.Context, string) (bool, error) { return false, nil })
				charge := func(ctx context.Context, key string) (string, error) { return book(ctx, key, "card", !isUndo) }
				_, _ = flow.Call(f, "card", charge, w.find, undo, flow.Attempts(1))
				return "", errDeclined
			})
			for _, pause := range slices.Concat(times(5, time.Second), times(10, time.Hour)) {
				w.work(worker, pause)
				w.requireHeld(`step "fee" begins`, "nest")
			}

			isFixed = true
			w.work(worker, times(2, time.Hour)...)
			w.requireFailure(errDeclined)
			w.requireBooked("card", "-card")
		})
	}
}

func TestUndoThatHadItsEffectBeforeANestedStepIsNotMadeAgain(t *testing.T) {
	for name, hasLookUp := range map[string]bool{"with a look-up": true, "without one": false} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			var lookUp func(context.Context, string) (bool, error)
			if hasLookUp {
				lookUp = func(context.Context, string) (bool, error) { return true, nil }
			}
			worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
				_, _ = flow.Call(f, "card", w.book("card"), w.find, flow.Undo(func(ctx context.Context, key, what string) error {
					_ = w.takeBack(ctx, key, what)
					return w.charge(f, "fee")
				}, lookUp))
				return "", errDeclined
			})
			w.work(worker)
			w.requireHeld("nest")
			w.work(worker, times(3, time.Hour)...)
			w.requireBooked("card", "-card")
			if hasLookUp {
				w.requireFailure(errDeclined)
			} else {
				w.requireHeld("nest", "an operator must decide")
			}
		})
	}
}

func TestCancellationFreesAFlowThatIsHeldForAStepInsideACall(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "card", func(context.Context, string) (string, error) { return "", w.charge(f, "fee") }, w.find)
	})
	w.work(worker)
	w.Advance(time.Hour)
	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
	w.work(worker)
	w.requireFailure(flow.ErrCancelled)
}

func (w *world) callRecord(step string) ack.Record {
	w.t.Helper()
	record, err := w.db.GetEvidence(w.t.Context(), jobstep.CallKey(w.job().ID, step))
	require.NoError(w.t, err)
	return record
}

func TestLedgerHasTheKeyOfACallAndNeitherItsErrorNorItsResult(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "card", w.bookAndLose("ch_1"), w.find)
	}))
	w.requireResult("ch_1")
	w.requireBooked("ch_1")
	record := w.callRecord("card")
	assert.Equal(t, ack.Acknowledged, record.State)
	assert.Contains(t, w.byKey, record.ProviderKey)
	assert.NotRegexp(t, "connection reset|ch_1", fmt.Sprint(record))
}

func TestReasonOfACallSaysWhyItHasNoText(t *testing.T) {
	for want, answer := range map[string]error{
		"*errors.errorString (its text is stored only with ack.Safe)": errLost,
		"connection reset": ack.Safe(errLost),
	} {
		w := newWorld(t)
		w.start()
		w.work(w.deploy(func(f *flow.Run, _ string) (string, error) { return flow.Call(f, "card", failWith(answer), nil) }))
		assert.Equal(t, want, w.callRecord("card").Reason)
	}
}

func TestCallIsLookedUpAfterACrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.start()
		isDown := true
		h := func(f *flow.Run, _ string) (string, error) {
			return flow.Call(f, "card", func(ctx context.Context, key string) (string, error) {
				w.Kill()
				return w.book("card")(ctx, key)
			}, func(ctx context.Context, key string) (string, bool, error) {
				if isDown {
					return "", false, errLost
				}
				return w.find(ctx, key)
			})
		}
		_, _ = w.deploy(h).RunDue(t.Context())
		w.db = w.Open()
		w.work(w.deploy(h), times(20, time.Hour)...)
		require.Equal(t, "a call that is in doubt", w.job().WaitsFor)

		isDown = false
		w.work(w.deploy(h), time.Hour)
		w.requireResult("card")
		w.requireBooked("card")
	})
}

func TestAbsentCountsOnlyWhenNoRequestCanBeUnderWay(t *testing.T) {
	w := newWorld(t)
	w.start()
	var keys []string
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "card", func(_ context.Context, key string) (string, error) {
			keys = append(keys, key)
			return "", errLost
		}, w.find, flow.Attempts(2))
	})
	w.work(worker, times(59, time.Second)...)
	require.Len(t, keys, 1)
	w.work(worker, times(5, time.Second)...)
	require.Equal(t, []string{keys[0], keys[0]}, keys)
	w.work(worker, times(5, time.Hour)...)
	w.requireHeld("had no effect")
	require.Len(t, keys, 2)
}

func TestCallThatWasNotDoneIsMadeAgain(t *testing.T) {
	w := newWorld(t)
	w.start()
	do := failWith(ack.NotDone(errLost))
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) { return flow.Call(f, "card", do, nil) })
	w.work(worker)
	require.Contains(t, w.job().LastError, errLost.Error())
	do = w.book("card")
	w.work(worker, time.Minute)
	w.requireResult("card")
}

func TestStoppingWorkerBeginsNoCallAndCutsNoneOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.start()
		worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
			_, _ = flow.Call(f, "first", func(ctx context.Context, key string) (string, error) {
				select {
				case <-time.After(6 * time.Second):
					return w.book("first")(ctx, key)
				case <-ctx.Done():
					return "", ctx.Err()
				}
			}, nil)
			return flow.Call(f, "second", w.book("second"), nil, flow.Attempts(1))
		})
		running, stop := context.WithTimeout(t.Context(), time.Second)
		defer stop()
		require.ErrorIs(t, worker.Run(running), context.DeadlineExceeded)
		w.requireBooked("first")
		w.work(worker)
		w.requireResult("second")
		w.requireBooked("first", "second")
	})
}
