package occurrence_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An intakePod is a process whose worker has caught up with the kinds mail and print. A job's payload says how long it
// runs.
type intakePod struct {
	*testing.T
	db          *memory.Store
	other       engine.Store // of a process whose notices the pod does not hear
	mail, print *occurrence.Job[time.Duration]

	mu               sync.Mutex
	started          []occurrence.Claimed
	running, maxRuns int
}

type intakeSetup struct {
	mail   occurrence.JobOptions
	worker occurrence.WorkerOptions
	wraps  bool

	beforeTask func() // is called while the worker makes the task of a job; can be nil
}

// A spyContext tells of each look-up of a value.
type spyContext struct {
	context.Context
	tell func(key any)
}

func (c spyContext) Value(key any) any {
	c.tell(key)
	return c.Context.Value(key)
}

// onMetaLookUp returns a context that calls f whenever its metadata are read, as a worker does for each new task.
func onMetaLookUp(ctx context.Context, f func()) context.Context {
	var metaKey any
	countersign.Meta(spyContext{ctx, func(key any) { metaKey = key }}, "any")
	return spyContext{ctx, func(key any) {
		if f != nil && key == metaKey {
			f()
		}
	}}
}

func inIntakePod(t *testing.T, setup intakeSetup, test func(p *intakePod)) {
	synctest.Test(t, func(t *testing.T) {
		p := &intakePod{T: t, db: memory.New()}
		defer p.db.Close()
		p.other = engine.New(engine.DriverOf(p.db.Store), engine.Options{BusyTimeout: time.Minute})
		p.mail = occurrence.Define[time.Duration]("mail", setup.mail)
		p.print = occurrence.Define[time.Duration]("print", occurrence.JobOptions{})
		var queue occurrence.Queue = p.db
		if setup.wraps {
			queue = struct{ *memory.Store }{p.db}
		}
		setup.worker.Logger = slog.New(slog.DiscardHandler)
		worker := occurrence.NewWorker(queue, countersign.Scope{EventStore: countersign.DefaultScope().EventStore}, setup.worker)
		p.mail.Handle(worker, p.handle)
		p.print.Handle(worker, p.handle)
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = worker.Run(onMetaLookUp(ctx, setup.beforeTask)) })
		defer running.Wait()
		defer stop()
		for _, kind := range []*occurrence.Job[time.Duration]{p.mail, p.print} {
			p.record(kind, p.db, "first", 0)
			time.Sleep(10 * time.Millisecond)
		}
		p.mu.Lock()
		p.started = nil
		p.mu.Unlock()
		test(p)
	})
}

func (p *intakePod) handle(ctx context.Context, length time.Duration, job occurrence.Claimed) error {
	p.mu.Lock()
	p.started = append(p.started, job)
	p.running++
	p.maxRuns = max(p.maxRuns, p.running)
	p.mu.Unlock()
	select {
	case <-time.After(length):
	case <-ctx.Done():
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.running--
	return nil
}

func (p *intakePod) record(kind *occurrence.Job[time.Duration], db occurrence.Recorder, id string, length time.Duration) {
	_, err := kind.Record(p.Context(), db, length, &occurrence.RecordOptions{ID: id})
	require.NoError(p, err)
}

// isLeased records a mail, and reports whether its own transaction finds it in progress.
func (p *intakePod) isLeased(o occurrence.RecordOptions) (isLeased bool) {
	require.NoError(p, p.db.InTx(p.Context(), func(ctx context.Context, tx *memory.Tx) error {
		recorded, err := p.mail.Record(ctx, tx, 0, &o)
		require.NoError(p, err)
		job, err := tx.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: o.Scope, ID: recorded.ID})
		isLeased = job.State == occurrence.InProgress
		return err
	}))
	synctest.Wait()
	return isLeased
}

func (p *intakePod) runs() []occurrence.Claimed {
	synctest.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.started
}

func (p *intakePod) ids() (ids []string) {
	for _, job := range p.runs() {
		ids = append(ids, job.IdempotencyID)
	}
	return ids
}

func TestOnlyPlainJobIsLeasedWhenItIsRecorded(t *testing.T) {
	shared := occurrence.NewLimit("provider", occurrence.LimitOptions{Concurrency: 5})
	rate := occurrence.RateLimit{Count: 1000, Period: time.Second}
	for name, c := range map[string]struct {
		intakeSetup
		record     occurrence.RecordOptions
		configured occurrence.ConfigureTrigger // by another process
		isLeased   bool
	}{
		"plain":            {isLeased: true},
		"id and priority":  {record: occurrence.RecordOptions{ID: "a", Priority: 3}, isLeased: true},
		"delay":            {record: occurrence.RecordOptions{Delay: time.Second}},
		"order key":        {record: occurrence.RecordOptions{OrderKey: "a"}},
		"unique key":       {record: occurrence.RecordOptions{UniqueKey: "a"}},
		"other scope":      {record: occurrence.RecordOptions{Scope: countersign.Application("other")}},
		"one attempt":      {intakeSetup: intakeSetup{mail: occurrence.JobOptions{Attempts: 1}}},
		"concurrency":      {intakeSetup: intakeSetup{mail: occurrence.JobOptions{Concurrency: 5}}},
		"rate":             {intakeSetup: intakeSetup{mail: occurrence.JobOptions{RateLimit: rate}}},
		"named limit":      {intakeSetup: intakeSetup{mail: occurrence.JobOptions{Limits: []*occurrence.Limit{shared}}}},
		"wrapper":          {intakeSetup: intakeSetup{wraps: true}},
		"paused":           {configured: occurrence.ConfigureTrigger{Pause: true, Operator: "ann"}},
		"configured limit": {configured: occurrence.ConfigureTrigger{LiveLeases: 3}},
		"configured rate":  {configured: occurrence.ConfigureTrigger{RateLimit: rate}},
		"configured tries": {configured: occurrence.ConfigureTrigger{AttemptLimit: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			inIntakePod(t, c.intakeSetup, func(p *intakePod) {
				if c.configured != (occurrence.ConfigureTrigger{}) {
					c.configured.Trigger = "mail"
					require.NoError(p, occurrence.Configure(p.Context(), p.other, c.configured))
				}
				assert.Equal(p, c.isLeased, p.isLeased(c.record))
				if c.isLeased {
					assert.Len(p, p.runs(), 1)
				}
			})
		})
	}
}

func TestLeasedJobIsWhatAClaimReturns(t *testing.T) {
	inIntakePod(t, intakeSetup{}, func(p *intakePod) {
		o := occurrence.RecordOptions{Scope: countersign.Namespace{EventStore: countersign.DefaultScope().EventStore, Name: "acme"}.Scope(), DataSubject: "ann"}
		require.False(p, p.isLeased(o), "the first job in a queue is claimed")
		require.True(p, p.isLeased(o))
		claimed, leased := p.runs()[0], p.runs()[1]
		assert.NotEmpty(p, leased.Label)
		assert.NotEqual(p, claimed.GlobalID, leased.GlobalID)
		assert.Len(p, leased.GlobalID, len(claimed.GlobalID))
		common := func(job occurrence.Claimed) []any {
			return []any{job.Scope, job.Worker, job.Epoch, job.Attempt, job.Kind, job.Payload, job.Revision, job.Label, job.RecordedAt, job.LeaseUntil}
		}
		assert.Equal(p, common(claimed), common(leased))
	})
}

func TestLeasedJobOvertakesNoWaitingOne(t *testing.T) {
	for _, slots := range []int{1, 4} {
		inIntakePod(t, intakeSetup{worker: occurrence.WorkerOptions{Concurrency: slots}}, func(p *intakePod) {
			var want []string
			for i := range 10 {
				want = append(want, fmt.Sprint(i))
				p.record(p.mail, p.other, want[i], time.Duration(100+i)*time.Millisecond)
			}
			p.record(p.mail, p.db, "new", 0)
			time.Sleep(time.Minute)
			require.ElementsMatch(p, append(want, "new"), p.ids())
			assert.Subset(p, p.ids()[:10-slots+1], want[:10-2*slots+2])
			assert.NotContains(p, p.ids()[:10-slots+1], "new")
			for _, job := range p.runs() {
				assert.Equal(p, 1, job.Attempt)
			}
		})
	}
}

func TestLeasedJobWaitsOnlyForTheClaimOfEarlierOnes(t *testing.T) {
	inIntakePod(t, intakeSetup{}, func(p *intakePod) {
		p.record(p.mail, p.other, "old", time.Second)
		require.True(p, p.isLeased(occurrence.RecordOptions{ID: "new"}))
		require.ElementsMatch(p, []string{"old", "new"}, p.ids())
		for _, job := range p.runs() {
			assert.EqualValues(p, 1, job.Epoch)
		}
	})
}

func TestLeasedJobsLeaveOtherKindsTheirShare(t *testing.T) {
	inIntakePod(t, intakeSetup{worker: occurrence.WorkerOptions{Concurrency: 4}}, func(p *intakePod) {
		p.record(p.print, p.other, "page", 0)
		for i := range 100 { // as many as the slots can run
			p.record(p.mail, p.db, fmt.Sprint(i), 99*time.Millisecond)
			time.Sleep(25 * time.Millisecond)
		}
		assert.Contains(p, p.ids(), "page")
		assert.Equal(p, 4, p.maxRuns)
	})
}

func TestLeasedJobsThatHangLeaveOtherKindsASpareSlot(t *testing.T) {
	inIntakePod(t, intakeSetup{}, func(p *intakePod) {
		for i := range occurrence.DefaultConcurrency {
			p.record(p.mail, p.db, fmt.Sprint(i), time.Minute)
		}
		time.Sleep(100 * time.Millisecond) // claims take the last quarter
		require.Len(p, p.runs(), occurrence.DefaultConcurrency)
		p.record(p.print, p.other, "page", 0)
		time.Sleep(900 * time.Millisecond)
		assert.Contains(p, p.ids(), "page")
	})
}

func TestLeasedJobsLeaveAQuarterOfTheSlotsToClaims(t *testing.T) {
	for slots, want := range map[int]int{1: 0, 2: 1, 8: 6, 0: 24} {
		inIntakePod(t, intakeSetup{worker: occurrence.WorkerOptions{Concurrency: slots}}, func(p *intakePod) {
			leased := 0
			require.NoError(p, p.db.InTx(p.Context(), func(ctx context.Context, tx *memory.Tx) error {
				for range 40 {
					recorded, err := p.mail.Record(ctx, tx, time.Minute, nil)
					require.NoError(p, err)
					job, err := tx.ReadOccurrence(ctx, occurrence.ReadOccurrence{ID: recorded.ID})
					require.NoError(p, err)
					if job.State == occurrence.InProgress {
						leased++
					}
				}
				_, err := p.print.Record(ctx, tx, time.Minute, &occurrence.RecordOptions{ID: "urgent", Priority: 1})
				return err
			}))
			time.Sleep(200 * time.Millisecond)
			assert.Equal(p, want, leased, "%d slots", slots)
			assert.Contains(p, p.ids(), "urgent", "%d slots", slots)
		})
	}
}

func TestLeasedAndClaimedJobsKeepTheWorkersConcurrency(t *testing.T) {
	inIntakePod(t, intakeSetup{worker: occurrence.WorkerOptions{Concurrency: 3}}, func(p *intakePod) {
		var senders sync.WaitGroup
		for n, db := range []occurrence.Recorder{p.db, p.db, p.db, p.other} {
			senders.Go(func() {
				for i := range 100 {
					p.record(p.mail, db, fmt.Sprint(n, "/", i), time.Duration(i%7)*time.Millisecond)
					time.Sleep(time.Duration(i%13) * time.Millisecond)
				}
			})
		}
		senders.Wait()
		time.Sleep(5 * time.Second)
		assert.Len(p, p.runs(), 400)
		assert.Equal(p, 3, p.maxRuns)
	})
}

func TestQuickHandlersLetTheWorkerOverbookButNotExceedItsSlots(t *testing.T) {
	inIntakePod(t, intakeSetup{worker: occurrence.WorkerOptions{Concurrency: 4}}, func(p *intakePod) {
		const quick, slow = 200, 10
		for i := range quick {
			p.record(p.mail, p.db, fmt.Sprint(i), 0)
			synctest.Wait()
		}
		require.NoError(p, p.db.InTx(p.Context(), func(ctx context.Context, tx *memory.Tx) error {
			for range slow {
				recorded, err := p.mail.Record(ctx, tx, time.Second, nil)
				require.NoError(p, err)
				job, err := tx.ReadOccurrence(ctx, occurrence.ReadOccurrence{ID: recorded.ID})
				require.NoError(p, err)
				assert.Equal(p, occurrence.InProgress, job.State)
			}
			return nil
		}))
		time.Sleep(5 * time.Second)
		require.Len(p, p.runs(), quick+slow)
		assert.Equal(p, 4, p.maxRuns)
		for _, job := range p.runs() {
			assert.Equal(p, 1, job.Attempt)
		}
	})
}

func TestClaimOfOverbookedWorkerLeavesTheSlotOfAStartingJob(t *testing.T) {
	var isSlow atomic.Bool
	setup := intakeSetup{worker: occurrence.WorkerOptions{Concurrency: 2}, beforeTask: func() {
		if isSlow.Swap(false) {
			time.Sleep(time.Second)
		}
	}}
	inIntakePod(t, setup, func(p *intakePod) {
		for i := range 200 {
			p.record(p.mail, p.db, fmt.Sprint(i), 0)
			synctest.Wait()
		}
		isSlow.Store(true)
		p.record(p.mail, p.db, "starting", time.Minute)
		require.NotContains(p, p.ids(), "starting")
		require.False(p, isSlow.Load(), "its task is being made")
		_, err := p.print.RecordAll(p.Context(), p.other, []time.Duration{time.Minute, time.Minute}, nil)
		require.NoError(p, err)
		_, err = p.print.Record(p.Context(), p.db, 0, &occurrence.RecordOptions{OrderKey: "wakes the claims"})
		require.NoError(p, err)
		time.Sleep(5 * time.Second)
		require.Contains(p, p.ids(), "starting")
		assert.Equal(p, 2, p.maxRuns)
	})
}

func TestLongTransactionDoesNotUseUpTheLease(t *testing.T) {
	inIntakePod(t, intakeSetup{worker: occurrence.WorkerOptions{Lease: time.Second}}, func(p *intakePod) {
		require.NoError(p, p.db.Atomically(p.Context(), func(ctx context.Context, tx store.Backend) error {
			_, err := p.mail.Record(ctx, tx, 0, nil)
			time.Sleep(3 * time.Second)
			return err
		}))
		require.Len(p, p.runs(), 1)
		assert.Equal(p, 1, p.runs()[0].Attempt)
		assert.Equal(p, time.Second, time.Until(p.runs()[0].LeaseUntil))
	})
}

func TestCompletionsOfLeasedJobsHoldNoSenderUpForLong(t *testing.T) {
	inIntakePod(t, intakeSetup{}, func(p *intakePod) {
		const jobs = 500
		began := time.Now()
		for i := range jobs {
			id := fmt.Sprint(i)
			p.record(p.mail, p.db, id, 0)
			for isDone := false; !isDone; {
				time.Sleep(time.Millisecond)
				status, err := p.mail.Ref(id).Read(p.Context(), p.db)
				require.NoError(p, err)
				isDone = status.State == occurrence.Completed
			}
		}
		assert.Less(p, time.Since(began), jobs*3/2*time.Millisecond)
	})
}

// A distantDriver takes a millisecond for each read outside a transaction, and counts them.
type distantDriver struct {
	driver.Driver
	reads atomic.Int64
}

func (d *distantDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	d.reads.Add(1)
	time.Sleep(time.Millisecond)
	return d.Driver.Read(ctx, reads...)
}

func TestOnlyAFastStreamOfLeasedJobsWaitsForSharedChecks(t *testing.T) {
	for name, tt := range map[string]struct {
		gap, maxWait time.Duration
		jobsPerRead  int
	}{
		"300 a second":   {gap: 3300 * time.Microsecond, maxWait: time.Millisecond},
		"2,000 a second": {gap: 500 * time.Microsecond, maxWait: 9 * time.Millisecond, jobsPerRead: 12},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const jobs = 600
				base := memory.New()
				defer base.Close()
				distant := &distantDriver{Driver: engine.DriverOf(base.Store)}
				db := engine.New(distant, engine.Options{BusyTimeout: time.Minute})
				mail := occurrence.Define[time.Time]("mail", occurrence.JobOptions{})
				worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
				waits := make(chan time.Duration, jobs)
				mail.Handle(worker, func(_ context.Context, sent time.Time, _ occurrence.Claimed) error {
					waits <- time.Since(sent)
					return nil
				})
				ctx, stop := context.WithCancel(t.Context())
				var running sync.WaitGroup
				running.Go(func() { _ = worker.Run(ctx) })
				defer running.Wait()
				defer stop()
				send := func() (maxWait time.Duration) {
					for range jobs {
						_, err := mail.Record(ctx, db, time.Now(), nil)
						require.NoError(t, err)
						time.Sleep(tt.gap)
					}
					for range jobs {
						maxWait = max(maxWait, <-waits)
					}
					return maxWait
				}
				send() // the worker catches up, and learns that its handlers are quick
				distant.reads.Store(0)
				assert.LessOrEqual(t, send(), tt.maxWait)
				assert.LessOrEqual(t, int(distant.reads.Load())*tt.jobsPerRead, jobs)
			})
		})
	}
}
