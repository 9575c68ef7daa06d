package occurrence_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	flowJob     = occurrence.Define[int]("flow", occurrence.JobOptions{})
	errStepFail = errors.New("the step fails")
	quietWorker = occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)}
)

// A stepTest has one job in a database whose clock it moves.
type stepTest struct {
	*testing.T
	database *countersigntest.Database[*memory.Store]
	db       *memory.Store
	id       string
}

func newStepTest(t *testing.T) *stepTest {
	s := &stepTest{T: t, database: countersigntest.Memory(t)}
	s.db = s.database.Open()
	recorded, err := flowJob.Record(t.Context(), s.db, 1, &occurrence.RecordOptions{ID: "order", OrderKey: "customer"})
	require.NoError(t, err)
	s.id = recorded.ID
	return s
}

// attempt lets an hour pass, runs the job if it is due, and returns it.
func (s *stepTest) attempt(h occurrence.Handler) occurrence.Occurrence {
	s.Helper()
	s.database.Advance(time.Hour)
	w := occurrence.NewWorker(s.db, countersign.DefaultScope(), quietWorker)
	w.Handle(flowJob.Trigger(), h)
	countersigntest.Work(s.T, w)
	s.db = s.database.Open()
	return s.read()
}

func (s *stepTest) read() occurrence.Occurrence {
	o, err := s.db.ReadOccurrence(s.Context(), occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: s.id})
	require.NoError(s, err)
	return o
}

// insert is a step with a row of its own: a job that can be recorded only once.
func (s *stepTest) insert(ctx context.Context, job occurrence.Claimed) (string, error) {
	return occurrence.StepTx(ctx, s.db, job, "insert", func(ctx context.Context, tx *memory.Tx) (string, error) {
		recorded, err := occurrence.Define[int]("row", occurrence.JobOptions{}).Record(ctx, tx, 1, &occurrence.RecordOptions{ID: "row"})
		if recorded.AlreadyRecorded {
			return "", errors.New("unique violation")
		}
		return "inserted", err
	})
}

func returning[T any](result T) func(context.Context, string) (T, error) {
	return func(context.Context, string) (T, error) { return result, nil }
}

// neverRuns is the function of a step that must not begin.
func (s *stepTest) neverRuns(context.Context, string) (int, error) {
	s.Error("a step has begun")
	return 0, nil
}

func TestStepHasOneKey(t *testing.T) {
	keys := func(s *stepTest) (all []string) {
		s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
			for _, name := range []string{"a", "b"} {
				_, err := occurrence.Step(ctx, s.db, job, name, func(_ context.Context, key string) (int, error) {
					all = append(all, key)
					return 0, errStepFail
				})
				assert.Same(t, errStepFail, err)
			}
			return errStepFail
		})
		return all
	}
	s := newStepTest(t)
	first := keys(s)
	require.Len(t, first, 2)
	assert.Regexp(t, "^[0-9a-f]{32}$", first[0])
	assert.NotEqual(t, first[0], first[1])
	assert.Equal(t, first, keys(s), "in the next attempt")
	assert.NotContains(t, keys(newStepTest(t)), first[0], "in another database")
	assert.Equal(t, "9bf96d6e7d2989e53aedcc98a6bdb41f", jobstep.ProviderKey("job", "name"), "keys are stored by other systems")
}

func TestFirstAttemptGetsTheDecodedResult(t *testing.T) {
	type result struct {
		Number any
		hidden int
	}
	s := newStepTest(t)
	var seen []result
	for range 2 {
		s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
			got, err := occurrence.Step(ctx, s.db, job, "a", returning(result{Number: 1, hidden: 1}))
			seen = append(seen, got)
			return errors.Join(err, errStepFail)
		})
	}
	want := result{Number: 1.0}
	assert.Equal(t, []result{want, want}, seen)
}

func TestResultsKeepWideIntegers(t *testing.T) {
	type result struct {
		Loose any
		ID    int64
	}
	s := newStepTest(t)
	want := result{Loose: json.Number("18446744073709551615"), ID: math.MaxInt64}
	for range 2 {
		s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
			got, err := occurrence.Step(ctx, s.db, job, "a", returning(result{Loose: uint64(math.MaxUint64), ID: math.MaxInt64}))
			assert.Equal(t, want, got)
			return errors.Join(err, errStepFail)
		})
	}
	got, _, err := occurrence.StepResult[result](s.read(), "a")
	require.NoError(t, err)
	assert.Equal(t, want, got)
}

// Each mistake is ignored by its handler.
func TestMistakeInAStepFailsTheAttempt(t *testing.T) {
	type mistake func(ctx context.Context, s *stepTest, job occurrence.Claimed) error
	step := func(ctx context.Context, db receipt.Store, job occurrence.Claimed, name string, result any) error {
		_, err := occurrence.Step(ctx, db, job, name, returning(result))
		return err
	}
	for text, makeMistake := range map[string]mistake{
		"used twice": func(ctx context.Context, s *stepTest, job occurrence.Claimed) error {
			assert.NoError(t, step(ctx, s.db, job, "a", 1))
			return occurrence.Sleep(context.Background(), s.db, job, "a", time.Hour)
		},
		"name is empty": func(ctx context.Context, s *stepTest, job occurrence.Claimed) error {
			return step(ctx, s.db, job, "", 1)
		},
		"the limit is 256": func(ctx context.Context, s *stepTest, job occurrence.Claimed) error {
			return step(ctx, s.db, job, strings.Repeat("a", 257), 1)
		},
		"is nil": func(ctx context.Context, _ *stepTest, job occurrence.Claimed) error {
			return step(ctx, nil, job, "a", 1)
		},
		"can't be stored as JSON": func(ctx context.Context, s *stepTest, job occurrence.Claimed) error {
			return step(ctx, s.db, job, "a", math.NaN())
		},
		"has no exported field": func(ctx context.Context, s *stepTest, job occurrence.Claimed) error {
			type parcel struct{ id string }
			_, err := occurrence.Step(ctx, s.db, job, "a", returning(parcel{id: "7"}))
			return err
		},
		"the limit is 65536": func(ctx context.Context, s *stepTest, job occurrence.Claimed) error {
			_, err := occurrence.StepTx(ctx, s.db, job, "a", func(ctx context.Context, tx *memory.Tx) (string, error) {
				return strings.Repeat("a", receipt.MaxResponseBytes), tx.Record(ctx, "row", "row", 1)
			})
			return err
		},
		"inside another step": func(ctx context.Context, s *stepTest, job occurrence.Claimed) error {
			_, err := occurrence.StepTx(ctx, s.db, job, "outer", func(ctx context.Context, _ *memory.Tx) (int, error) {
				return occurrence.Step(ctx, s.db, job, "inner", s.neverRuns)
			})
			return err
		},
		"or a transaction": func(ctx context.Context, s *stepTest, job occurrence.Claimed) error {
			return s.db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
				_, err := occurrence.Step(ctx, tx, job, "a", s.neverRuns)
				return err
			})
		},
	} {
		t.Run(text, func(t *testing.T) {
			s := newStepTest(t)
			for attempt := 1; attempt <= 2; attempt++ {
				o := s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
					var refused *occurrence.StepError
					assert.ErrorAs(t, makeMistake(ctx, s, job), &refused)
					_, err := occurrence.Step(ctx, s.db, job, "later", s.neverRuns)
					assert.ErrorIs(t, err, refused)
					return nil
				})
				assert.Equal(t, occurrence.Waiting, o.State)
				assert.Equal(t, attempt, o.Attempt)
				assert.Contains(t, o.LastError, text)
			}
			countersigntest.Jobs[int](t, s.db, "row", 0)
		})
	}
}

func TestResultThatNoLongerFitsIsNotRunAgain(t *testing.T) {
	s := newStepTest(t)
	s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
		_, err := occurrence.Step(ctx, s.db, job, "a", returning("text"))
		return errors.Join(err, errStepFail)
	})
	o := s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
		_, _ = occurrence.Step(ctx, s.db, job, "a", s.neverRuns)
		return nil
	})
	assert.Equal(t, occurrence.Waiting, o.State)
	assert.Contains(t, o.LastError, "does not fit int")
	_, _, err := occurrence.StepResult[int](o, "a")
	assert.ErrorAs(t, err, new(*occurrence.StepError))
}

func TestStepInsideHandleTxIsRefused(t *testing.T) {
	s := newStepTest(t)
	w := occurrence.NewWorker(s.db, countersign.DefaultScope(), quietWorker)
	occurrence.HandleTx(flowJob, w, s.db, func(ctx context.Context, _ *memory.Tx, _ int, job occurrence.Claimed) error {
		_, _ = occurrence.Step(ctx, s.db, job, "a", s.neverRuns)
		return nil
	})
	handled := countersigntest.Work(t, w)
	require.Len(t, handled.Failed, 1)
	assert.Contains(t, handled.Failed[0].LastError, "inside another step or a transaction")
}

func TestJobSleepsWhateverItsHandlerMakesOfTheError(t *testing.T) {
	for name, treat := range map[string]func(ctx context.Context, s *stepTest, job occurrence.Claimed, err error) error{
		"swallowed": func(context.Context, *stepTest, occurrence.Claimed, error) error { return nil },
		"replaced": func(_ context.Context, _ *stepTest, _ occurrence.Claimed, err error) error {
			return errors.New(err.Error())
		},
		"never": func(_ context.Context, _ *stepTest, _ occurrence.Claimed, err error) error {
			return occurrence.Never(err)
		},
		"panic": func(_ context.Context, _ *stepTest, _ occurrence.Claimed, err error) error { panic(err) },
		"completed": func(ctx context.Context, s *stepTest, job occurrence.Claimed, _ error) error {
			return job.Complete(ctx, s.db)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStepTest(t)
			o := s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
				err := occurrence.Sleep(ctx, s.db, job, "sleep", 24*time.Hour)
				assert.ErrorIs(t, err, countersign.ErrRetryable)
				_, _ = occurrence.Step(ctx, s.db, job, "later", s.neverRuns)
				return treat(ctx, s, job, err)
			})
			assert.Equal(t, occurrence.Waiting, o.State)
			assert.Zero(t, o.Attempt)
			assert.Empty(t, o.LastError)
			assert.Equal(t, s.database.Now().Add(24*time.Hour), o.DueAt)
		})
	}
}

func TestSleepsInALoopCountNothing(t *testing.T) {
	const sleeps = 12 // more than the job has attempts
	s := newStepTest(t)
	handler := func(ctx context.Context, job occurrence.Claimed) error {
		for i := range sleeps {
			if err := occurrence.Sleep(ctx, s.db, job, fmt.Sprint("sleep ", i), time.Hour); err != nil {
				return err
			}
		}
		return occurrence.Sleep(ctx, s.db, job, "over", -time.Hour)
	}
	for range sleeps {
		require.Equal(t, occurrence.Waiting, s.attempt(handler).State)
	}
	o := s.attempt(handler)
	assert.Equal(t, occurrence.Completed, o.State)
	assert.Equal(t, 1, o.Attempt)
}

func TestJobThatIsCancelledBeforeItsSleepFreesItsOrderKey(t *testing.T) {
	s := newStepTest(t)
	_, err := flowJob.Record(t.Context(), s.db, 2, &occurrence.RecordOptions{OrderKey: "customer"})
	require.NoError(t, err)
	handled := 0
	s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
		handled++
		sleeping := occurrence.Sleep(ctx, s.db, job, "sleep", time.Hour)
		_, err := s.db.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: job.Scope, ID: job.ID, Operator: "ann"})
		return errors.Join(err, sleeping)
	})
	assert.Equal(t, 2, handled)
}

func TestStepsSurviveEachFaultOfACommit(t *testing.T) {
	const commits = 6 // claim, rows, step, sleep, claim, completion
	for _, fault := range []countersigntest.Fault{countersigntest.Unavailable, countersigntest.LostReply, countersigntest.KilledBefore, countersigntest.KilledAfter} {
		for before := range commits {
			s := newStepTest(t)
			s.database.FailCommits(append(make([]countersigntest.Fault, before), fault)...)
			runs := 0
			for range 5 {
				s.database.Advance(time.Hour)
				s.db = s.database.Open()
				w := occurrence.NewWorker(s.db, countersign.DefaultScope(), quietWorker)
				flowJob.Handle(w, func(ctx context.Context, _ int, job occurrence.Claimed) error {
					if _, err := s.insert(ctx, job); err != nil {
						assert.NotContains(t, err.Error(), "unique violation")
						return err
					}
					_, err := occurrence.Step(ctx, s.db, job, "count", func(context.Context, string) (int, error) {
						runs++
						return runs, nil
					})
					if err != nil {
						return err
					}
					return occurrence.Sleep(ctx, s.db, job, "sleep", time.Minute)
				})
				_, _ = w.RunDue(t.Context())
			}
			require.Equal(t, occurrence.Completed, s.read().State, "fault %d after %d commits", fault, before)
			countersigntest.Jobs[int](t, s.db, "row", 1)
			if fault != countersigntest.KilledBefore {
				assert.Equal(t, 1, runs, "fault %d after %d commits", fault, before)
			}
		}
	}
}

func TestStepTxOfUnknownOutcomeGoesOnInItsAttempt(t *testing.T) {
	s := newStepTest(t)
	o := s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
		s.database.FailCommits(countersigntest.LostReply)
		got, err := s.insert(ctx, job)
		assert.Equal(t, "inserted", got)
		return err
	})
	assert.Equal(t, occurrence.Completed, o.State)
}

func TestResultIsStoredAfterTheContextHasEnded(t *testing.T) {
	s := newStepTest(t)
	o := s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
		ctx, cancel := context.WithCancel(ctx)
		_, err := occurrence.Step(ctx, s.db, job, "a", func(context.Context, string) (int, error) {
			cancel()
			return 7, nil
		})
		assert.NoError(t, err)
		_, err = occurrence.Step(ctx, s.db, job, "later", s.neverRuns)
		return err
	})
	got, isDone, err := occurrence.StepResult[int](o, "a")
	require.NoError(t, err)
	assert.True(t, isDone)
	assert.Equal(t, 7, got)
}

// readCounter has only the methods of the first release.
type readCounter struct {
	store.Backend
	reads *int
}

func (c readCounter) ListReceipts(ctx context.Context, req receipt.ListReceipts) ([]receipt.Receipt, error) {
	*c.reads++
	return c.Backend.ListReceipts(ctx, req)
}

func TestOnlyLaterAttemptsReadAndOnlyOnce(t *testing.T) {
	s := newStepTest(t)
	reads := 0
	db := readCounter{s.db, &reads}
	w := occurrence.NewWorker(db, countersign.DefaultScope(), quietWorker)
	flowJob.Handle(w, func(ctx context.Context, _ int, job occurrence.Claimed) error {
		for _, name := range []string{"a", "b", "c"} {
			if _, err := occurrence.Step(ctx, db, job, name, returning(1)); err != nil {
				return err
			}
		}
		return occurrence.Sleep(ctx, db, job, "sleep", 24*time.Hour)
	})
	require.Len(t, countersigntest.Work(t, w).Postponed, 1)
	assert.Zero(t, reads)
	s.database.Advance(24 * time.Hour)
	require.Len(t, countersigntest.Work(t, w).Done, 1)
	assert.Equal(t, 1, reads)
}

func TestErasureDeletesTheResults(t *testing.T) {
	s := newStepTest(t)
	s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
		_, err := occurrence.Step(ctx, s.db, job, "a", returning("personal"))
		require.NoError(t, err)
		_, err = occurrence.Step(ctx, s.db, job, "b", func(context.Context, string) (string, error) {
			_, err := s.db.EraseOccurrence(t.Context(), occurrence.EraseOccurrence{Scope: job.Scope, ID: job.ID, Operator: "ann"})
			return "personal", err
		})
		return err
	})
	o := s.read()
	require.Len(t, o.Receipts, 1)
	assert.Empty(t, o.Receipts[0].Response)
	_, _, err := occurrence.StepResult[string](o, "a")
	assert.ErrorContains(t, err, "erased")
}

func TestStepsOfTheApplicationCannotBeDropped(t *testing.T) {
	_, err := newStepTest(t).db.DropNamespace(t.Context(), jobstep.Namespace(countersign.Application("shop")))
	assert.ErrorIs(t, err, countersign.ErrMalformed)
}

// With an errgroup, the error of Sleep ends the context of the other steps.
func TestStepThatASleepHasInterruptedCostsNoAttempt(t *testing.T) {
	s := newStepTest(t)
	o := s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
		interrupted, cancel := context.WithCancel(ctx)
		_, err := occurrence.StepTx(interrupted, s.db, job, "rows", func(context.Context, *memory.Tx) (int, error) {
			slept := make(chan error)
			go func() { slept <- occurrence.Sleep(ctx, s.db, job, "sleep", time.Hour) }()
			assert.Error(t, <-slept)
			cancel()
			return 1, nil
		})
		assert.ErrorIs(t, err, context.Canceled)
		return err
	})
	assert.Zero(t, o.Attempt)
	assert.Equal(t, s.database.Now().Add(time.Hour), o.DueAt)
}
