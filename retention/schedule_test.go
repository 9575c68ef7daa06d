package retention_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A pruneFunc is a wrapper of a store.
type pruneFunc func(context.Context, retention.Policy) (retention.Pruned, error)

func (f pruneFunc) Prune(ctx context.Context, p retention.Policy) (retention.Pruned, error) {
	return f(ctx, p)
}

// startRun runs a policy until stop is called, or the test ends.
func startRun(t *testing.T, s retention.Store, p retention.Policy) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.ErrorIs(t, retention.Run(ctx, s, p, slog.New(slog.DiscardHandler)), context.Canceled) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func anotherProcess(db *memory.Store) engine.Store {
	return engine.New(engine.DriverOf(db.Store), engine.Options{})
}

// addRecords stores an answer, an inbox record, a published effect and a cancelled job.
func addRecords(t *testing.T, db *memory.Store, id int) {
	t.Helper()
	require.NoError(t, answer(t, db, id))
	name := fmt.Sprint(id)
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	_, err := db.CommitOwner(t.Context(), durable.Commit{
		Owner: name, Create: true, Inbox: durable.Inbox{ID: "m", PublishedAt: time.Now()}, State: durable.Append(payload),
		Effects:  []durable.Intent{{ID: "e", Payload: payload}},
		Receipts: []durable.TerminalReceipt{{ID: "r", EffectID: "e", Outcome: durable.Applied, Payload: payload}},
	})
	require.NoError(t, err)
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "t", name, 1))
	scope := countersign.DefaultScope()
	_, err = db.CancelOccurrence(t.Context(), occurrence.CancelOccurrence{Scope: scope, ID: occurrence.ID(scope, "t", name), Operator: "ann"})
	require.NoError(t, err)
}

func TestEachKindIsDeletedWithinItsInterval(t *testing.T) {
	const day = 24 * time.Hour
	for name, tt := range map[string]struct {
		policy retention.Policy
		late   [4]time.Duration // of answers, inbox records, effects and jobs
	}{
		"days":    {retention.Policy{Answers: 20 * day, Inbox: 8 * day, Effects: 4 * day, Jobs: 2 * day}, [4]time.Duration{day, 12 * time.Hour, 6 * time.Hour, 3 * time.Hour}},
		"seconds": {retention.Policy{Answers: 8 * time.Minute, Inbox: 2 * time.Minute, Effects: 40 * time.Second, Jobs: 20 * time.Second}, [4]time.Duration{30 * time.Second, 15 * time.Second, 10 * time.Second, 5 * time.Second}},
		"chosen":  {retention.Policy{Answers: 20 * day, Inbox: 16 * day, Effects: 8 * day, Jobs: 4 * day, Interval: 3 * day}, [4]time.Duration{3 * day, 3 * day, 2 * day, day}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				var mu sync.Mutex
				var deletedAt [4][]time.Time
				for range 2 {
					process := anotherProcess(db)
					startRun(t, pruneFunc(func(ctx context.Context, p retention.Policy) (retention.Pruned, error) {
						want := tt.policy
						want.OnlyDue = p.OnlyDue
						assert.Equal(t, want, p, "a wrapper sees the policy of Run")
						pruned, err := process.Prune(ctx, p)
						mu.Lock()
						defer mu.Unlock()
						for kind, n := range []int{pruned.Answers, pruned.Inbox, pruned.Effects, pruned.Jobs} {
							deletedAt[kind] = append(deletedAt[kind], slices.Repeat([]time.Time{time.Now()}, n)...)
						}
						return pruned, err
					}), tt.policy)
				}
				var storedAt []time.Time
				for id := range 20 {
					time.Sleep(tt.late[0]/13 + time.Millisecond)
					addRecords(t, db, id)
					storedAt = append(storedAt, time.Now())
				}
				time.Sleep(tt.policy.Answers + tt.late[0])

				mu.Lock()
				defer mu.Unlock()
				for kind, period := range []time.Duration{tt.policy.Answers, tt.policy.Inbox, tt.policy.Effects, tt.policy.Jobs} {
					require.Len(t, deletedAt[kind], len(storedAt), kind)
					var delays []time.Duration
					for i, at := range deletedAt[kind] {
						delays = append(delays, at.Sub(storedAt[i])-period)
					}
					assert.GreaterOrEqual(t, slices.Min(delays), -time.Microsecond, kind)
					assert.LessOrEqual(t, slices.Max(delays), tt.late[kind], kind)
					assert.Greater(t, slices.Max(delays), tt.late[kind]/2, "kind %d is scanned more often than it needs", kind)
				}
			})
		})
	}
}

// A wrongClock is ahead by its value.
type wrongClock struct{ atomic.Int64 }

func (c *wrongClock) Now() time.Time { return time.Now().Add(time.Duration(c.Load())) }

func TestRunGoesOnAfterTheClockWasAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := new(wrongClock)
		clock.Store(int64(10_000 * time.Hour))
		db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock})
		startRun(t, db, retention.Policy{Answers: time.Hour})
		time.Sleep(time.Minute)
		clock.Store(0)
		require.NoError(t, answer(t, db, 0))
		time.Sleep(time.Hour + time.Hour/16)
		assert.Zero(t, count(t, db, 1))
	})
}

func TestRunNoticesAnAdvancedClockWithinASixteenthOfThePeriod(t *testing.T) {
	for _, p := range []retention.Policy{{Answers: time.Minute}, {Answers: time.Hour, Interval: time.Hour}} {
		synctest.Test(t, func(t *testing.T) {
			clock := new(wrongClock)
			db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock})
			require.NoError(t, answer(t, db, 0))
			startRun(t, db, p)
			synctest.Wait()
			clock.Store(int64(2 * p.Answers))
			time.Sleep(p.Answers/16 + time.Millisecond)
			assert.Zero(t, count(t, db, 1), "%+v", p)
		})
	}
}

// All policies share the passes over evidence, so a process with short periods begins some while another is in a long pass.
func TestPassOfAnotherPolicyInterruptsNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const answers, step = 2_100, 10 * time.Second // a step deletes 500
		db := memory.New()
		for id := range answers {
			require.NoError(t, answer(t, db, id))
		}
		time.Sleep(1000 * time.Hour)
		var deleted atomic.Int64
		startRun(t, pruneFunc(func(ctx context.Context, p retention.Policy) (retention.Pruned, error) {
			time.Sleep(step)
			pruned, err := db.Prune(ctx, p)
			deleted.Add(int64(pruned.Answers))
			return pruned, err
		}), retention.Policy{Answers: 500 * time.Hour})
		startRun(t, anotherProcess(db), retention.Policy{Jobs: time.Minute})
		time.Sleep(60 * step)
		assert.EqualValues(t, answers, deleted.Load())
	})
}

func TestChangedPolicyTakesEffectAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		require.NoError(t, answer(t, db, 0))
		time.Sleep(500 * time.Hour)
		startRun(t, db, retention.Policy{Answers: 1000 * time.Hour})
		time.Sleep(time.Minute)
		require.Equal(t, 1, count(t, db, 1))
		startRun(t, anotherProcess(db), retention.Policy{Answers: 499 * time.Hour})
		synctest.Wait()
		assert.Zero(t, count(t, db, 1))
	})
}

// unreadableAnswers is a driver that can't scan the answers.
type unreadableAnswers struct{ driver.Driver }

func (d unreadableAnswers) Read(ctx context.Context, reads ...*driver.Read) error {
	if len(reads) > 0 && reads[0].Table.Name == "answers" {
		return countersign.ErrRetryable
	}
	return d.Driver.Read(ctx, reads...)
}

func TestFailingKindHoldsUpNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		addRecords(t, db, 0)
		process := engine.New(unreadableAnswers{engine.DriverOf(db.Store)}, engine.Options{})
		startRun(t, process, retention.Policy{Answers: time.Hour, Jobs: time.Hour})
		time.Sleep(time.Hour + 10*time.Minute)
		scope := countersign.DefaultScope()
		job, err := db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, "t", "0")})
		require.NoError(t, err)
		assert.Empty(t, job.Payload)
		assert.Equal(t, 1, count(t, db, 1))
	})
}

// PruneAll does not wait for the schedule, even with the policy that Run has passed to a wrapper.
func TestPruneAllIgnoresTheSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		var ofRun retention.Policy
		stop := startRun(t, pruneFunc(func(ctx context.Context, p retention.Policy) (retention.Pruned, error) {
			ofRun = p
			return db.Prune(ctx, p)
		}), retention.Policy{Answers: time.Millisecond})
		synctest.Wait()
		stop()
		require.NoError(t, answer(t, db, 0))
		time.Sleep(2 * time.Millisecond)
		pruned, err := retention.PruneAll(t.Context(), db, ofRun, nil)
		require.NoError(t, err)
		assert.Equal(t, 1, pruned.Answers)
	})
}

func TestMalformedIntervalsAndJobIDsAreRefused(t *testing.T) {
	for text, p := range map[string]retention.Policy{
		"lack its unit":          {Answers: time.Hour, Interval: 7},
		"less than a second":     {Answers: time.Hour, Interval: time.Nanosecond},
		"negative":               {Answers: time.Hour, Interval: -time.Hour},
		"JobIDs is 30ns":         {Jobs: time.Nanosecond, JobIDs: 30},
		"jobs are kept for ever": {JobIDs: time.Hour},
		"jobs are kept for 2h":   {Jobs: 2 * time.Hour, JobIDs: time.Hour},
	} {
		err := p.Check()
		assert.ErrorIs(t, err, countersign.ErrMalformed, text)
		assert.ErrorContains(t, err, text)
	}
	assert.NoError(t, retention.Policy{Jobs: time.Hour, JobIDs: time.Hour, Interval: time.Second}.Check())
}
