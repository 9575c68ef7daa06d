package engine_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestClaimsForRemoteWorkers(t *testing.T) {
	backendtest.RemoteClaims(t, func(*testing.T) (servers [2]backendtest.JobStore) {
		db := engine.DriverOf(memory.New().Store)
		for i := range servers {
			servers[i] = engine.New(db, engine.Options{BusyTimeout: time.Minute})
		}
		return servers
	})
}

// A statementMeter counts the calls of a driver, of every kind, and the bytes that its transactions read.
type statementMeter struct {
	driver.Driver
	statements, bytes atomic.Int64
	// beforeRead is called before each read outside of a transaction, and can make it fail.
	beforeRead atomic.Pointer[func(context.Context) error]
}

func (m *statementMeter) Read(ctx context.Context, reads ...*driver.Read) error {
	m.statements.Add(1)
	if before := m.beforeRead.Load(); before != nil {
		if err := (*before)(ctx); err != nil {
			return err
		}
	}
	return m.Driver.Read(ctx, reads...)
}

func (m *statementMeter) Now(ctx context.Context) (time.Time, error) {
	m.statements.Add(1)
	return m.Driver.Now(ctx)
}

func (m *statementMeter) Watch(ctx context.Context, heard func(string)) (time.Duration, error) {
	m.statements.Add(1)
	return m.Driver.Watch(ctx, heard)
}

func (m *statementMeter) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	m.statements.Add(1)
	return m.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, statementMeterTx{tx, m}) })
}

type statementMeterTx struct {
	driver.Tx
	meter *statementMeter
}

func (t statementMeterTx) Read(ctx context.Context, reads ...*driver.Read) error {
	t.meter.statements.Add(1)
	err := t.Tx.Read(ctx, reads...)
	for _, r := range reads {
		t.meter.bytes.Add(int64(driver.BytesOf(r.Found.Values...)))
	}
	return err
}

// A remoteShop is a shop as the server of remote workers sees it.
type remoteShop struct {
	*jobShop
	counts *statementMeter
	silent *jobShop // another process, whose notices the server does not hear
}

// inRemoteShop runs a test with a clock of its own.
func inRemoteShop(t *testing.T, test func(s remoteShop)) {
	synctest.Test(t, func(t *testing.T) {
		shop := newJobShop(t)
		db := engine.DriverOf(shop.base.Store)
		counts := &statementMeter{Driver: db}
		s := remoteShop{jobShop: shop.on(counts), counts: counts, silent: shop.on(db)}
		for _, name := range []string{"a", "b"} {
			s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: name, LiveLeases: 1000})
		}
		test(s)
	})
}

// A longPoll is a claim of a remote worker. Its results are set when done is closed.
type longPoll struct {
	cancel  context.CancelFunc
	done    chan struct{}
	claimed []occurrence.Claimed
	err     error
}

func (p *longPoll) isDone() bool {
	synctest.Wait()
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// ids returns those of the jobs that the claim has returned by now.
func (p *longPoll) ids() (ids []string) {
	if p.isDone() {
		for _, job := range p.claimed {
			ids = append(ids, job.IdempotencyID)
		}
	}
	return ids
}

func (s remoteShop) claimRemotely(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	req.Remote = &jobhost.RemoteClaim{MaxBytes: jobhost.RemoteClaimBytes}
	return s.ClaimOccurrences(ctx, req)
}

// start returns when the claim waits, or has ended.
func (s remoteShop) start(req occurrence.ClaimOccurrences) *longPoll {
	ctx, cancel := context.WithCancel(s.Context())
	p := &longPoll{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(p.done)
		p.claimed, p.err = s.claimRemotely(ctx, req)
	}()
	synctest.Wait()
	return p
}

// sameClaim is the claim of the nth of some workers that want the same jobs.
func sameClaim(n int) occurrence.ClaimOccurrences {
	return occurrence.ClaimOccurrences{Scope: tenant(0), Worker: fmt.Sprint("w", n), Triggers: []string{"a", "b"}, Wait: time.Minute}
}

func claimOfTenant(n int) occurrence.ClaimOccurrences {
	req := sameClaim(n)
	req.Scope = tenant(n)
	return req
}

func (s remoteShop) startMany(n int, claim func(int) occurrence.ClaimOccurrences) (all []*longPoll) {
	for i := range n {
		all = append(all, s.start(claim(i)))
	}
	return all
}

func oneJob(trigger, id string) []occurrence.Record {
	return []occurrence.Record{{Trigger: trigger, IdempotencyID: id, Payload: []byte("1")}}
}

// idleCost returns the statements of some idle workers in 70 seconds, in which each of them comes again at least once.
func idleCost(t *testing.T, workers int, prepare func(remoteShop), claim func(int) occurrence.ClaimOccurrences) (statements int64) {
	inRemoteShop(t, func(s remoteShop) {
		prepare(s)
		ctx, stop := context.WithCancel(s.Context())
		var running sync.WaitGroup
		for i := range workers {
			req := claim(i)
			req.Wait = 25*time.Second + time.Duration(i*7919%35_000)*time.Millisecond
			running.Go(func() {
				for ctx.Err() == nil {
					claimed, err := s.claimRemotely(ctx, req)
					assert.Empty(s, claimed)
					assert.True(s, err == nil || ctx.Err() != nil, "%v", err)
				}
			})
			synctest.Wait()
		}
		<-timer.After(5 * time.Second)
		before := s.counts.statements.Load()
		<-timer.After(70 * time.Second)
		statements = s.counts.statements.Load() - before
		stop()
		running.Wait()
	})
	return statements
}

func TestAThousandIdleRemoteWorkersCostNoMoreThanTen(t *testing.T) {
	tier.Slow(t)
	nothing := func(remoteShop) {}
	withTenants := func(s remoteShop) {
		for i := range 50 {
			s.record(tenant(i), jobs(1, occurrence.Record{Trigger: "a", NotBefore: time.Now().AddDate(1, 0, 0)}))
		}
		s.register("unworked")
		s.record(tenant(1), jobs(3, occurrence.Record{Trigger: "unworked"}))
	}
	for _, c := range []struct {
		name    string
		prepare func(remoteShop)
		claim   func(int) occurrence.ClaimOccurrences
	}{
		{"the same jobs", nothing, func(n int) occurrence.ClaimOccurrences {
			req := sameClaim(n)
			req.Max = 1 + n%7
			req.Triggers = [][]string{{"a", "b"}, {"b", "a"}}[n%2]
			req.Definitions = map[string]occurrence.Definition{"a": {LiveLeases: 5, GivesUp: true}}
			return req
		}},
		{"other triggers", nothing, func(n int) occurrence.ClaimOccurrences {
			req := sameClaim(n)
			req.Triggers = []string{"a", req.Worker}
			return req
		}},
		{"other tenants", withTenants, func(n int) occurrence.ClaimOccurrences {
			req := claimOfTenant(n)
			req.Definitions = map[string]occurrence.Definition{"a": {LiveLeases: 5}}
			return req
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			ten := idleCost(t, 10, c.prepare, c.claim)
			thousand := idleCost(t, 1000, c.prepare, c.claim)
			t.Logf("ten workers: %d statements, a thousand: %d", ten, thousand)
			assert.Positive(t, ten)
			assert.LessOrEqual(t, thousand, ten)
		})
	}
}

func TestRemoteClaimsGetJobsInTheOrderOfTheirArrival(t *testing.T) {
	costOfJob := map[int]int64{}
	for _, workers := range []int{10, 300} {
		inRemoteShop(t, func(s remoteShop) {
			polls := s.startMany(workers, sameClaim)
			<-timer.After(10 * time.Second)
			for i := range 3 {
				before := s.counts.statements.Load()
				s.record(tenant(0), oneJob("a", fmt.Sprint(i)))
				require.Equal(s, []string{fmt.Sprint(i)}, polls[i].ids())
				assert.Equal(s, time.Now(), polls[i].claimed[0].AskedAt, "the lease is as old as its poll, not as the wait")
				assert.Equal(s, fmt.Sprint("w", i), polls[i].claimed[0].Worker)
				assert.False(s, polls[i+1].isDone())
				costOfJob[workers] = s.counts.statements.Load() - before
			}
			s.record(tenant(0), jobs(workers-3, occurrence.Record{Trigger: "b"}))
			for _, p := range polls[3:] {
				assert.Len(s, p.ids(), 1, "a burst reaches all without a pause")
			}
		})
	}
	assert.Equal(t, costOfJob[10], costOfJob[300])
}

func TestNoWakeUpIsLostWhenTheFirstRemoteClaimLeaves(t *testing.T) {
	t.Run("while it waits", func(t *testing.T) {
		inRemoteShop(t, func(s remoteShop) {
			polls := s.startMany(3, sameClaim)
			before := s.counts.statements.Load()
			polls[0].cancel()
			require.True(s, polls[0].isDone())
			require.ErrorIs(s, polls[0].err, context.Canceled)
			assert.Equal(s, before, s.counts.statements.Load())
			s.record(tenant(0), oneJob("a", "job"))
			assert.Equal(s, []string{"job"}, polls[1].ids())
		})
	})
	t.Run("while it polls", func(t *testing.T) {
		inRemoteShop(t, func(s remoteShop) {
			polls := s.startMany(3, sameClaim)
			s.record(tenant(0), oneJob("a", "warm"))
			require.True(s, polls[0].isDone())
			s.silent.record(tenant(0), oneJob("a", "job"))
			s.counts.beforeRead.Store(new(func(ctx context.Context) error {
				s.counts.beforeRead.Store(nil)
				polls[1].cancel()
				return store.CheckContext(ctx)
			}))
			<-timer.After(txn.IdlePause)
			assert.Equal(s, []string{"job"}, polls[2].ids())
			assert.ErrorIs(s, polls[1].err, context.Canceled)
		})
	})
	t.Run("because the store is closed", func(t *testing.T) {
		inRemoteShop(t, func(s remoteShop) {
			polls := append(s.startMany(3, sameClaim), s.startMany(5, claimOfTenant)...)
			require.NoError(s, s.base.Close())
			for _, p := range polls {
				require.True(s, p.isDone())
				assert.ErrorIs(s, p.err, countersign.ErrClosed)
			}
		})
	})
}

func TestRemoteClaimsFindJobsWithoutANotice(t *testing.T) {
	for name, others := range map[string]int{"one group": 0, "with a lookout": 5, "with a lookout in a large store": 40} {
		t.Run(name, func(t *testing.T) {
			inRemoteShop(t, func(s remoteShop) {
				s.addIdleTenants(others)
				idle := s.startMany(others, func(n int) occurrence.ClaimOccurrences { return claimOfTenant(1000 + n) })

				first := s.start(sameClaim(0))
				s.silent.record(tenant(0), oneJob("a", "before"))
				for _, wait := range []time.Duration{0, time.Millisecond} {
					req := sameClaim(1)
					req.Wait = wait
					claimed, err := s.claimRemotely(s.Context(), req)
					require.NoError(s, err)
					assert.Len(s, claimed, 1, "a claim that waits %v sees what was there before it", wait)
					s.silent.record(tenant(0), oneJob("a", fmt.Sprint("after ", wait)))
				}
				<-timer.After(txn.IdlePause)
				assert.Equal(s, []string{"after 1ms"}, first.ids())

				// A due time and the end of a lease come without a notice too.
				short := sameClaim(2)
				short.Lease = 3 * time.Second
				polls := []*longPoll{s.start(short), s.start(sameClaim(3))}
				s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "b", NotBefore: time.Now().Add(300 * time.Millisecond)}))
				<-timer.After(300 * time.Millisecond)
				assert.Equal(s, []string{"0"}, polls[0].ids())
				<-timer.After(short.Lease)
				assert.Equal(s, []string{"0"}, polls[1].ids())
				for _, p := range idle {
					assert.False(s, p.isDone())
				}
			})
		})
	}
}

func TestShortWaitsOfRemoteClaimsShareTheirLastPoll(t *testing.T) {
	cost := map[int]int64{}
	for _, workers := range []int{1, 200} {
		inRemoteShop(t, func(s remoteShop) {
			s.start(sameClaim(0))
			before := s.counts.statements.Load()
			polls := s.startMany(workers, func(n int) occurrence.ClaimOccurrences {
				req := sameClaim(1 + n)
				req.Wait = 100 * time.Millisecond
				return req
			})
			<-timer.After(100 * time.Millisecond)
			for _, p := range polls {
				require.True(s, p.isDone())
				require.NoError(s, p.err)
			}
			cost[workers] = s.counts.statements.Load() - before
		})
	}
	assert.Equal(t, cost[1], cost[200])
}

func TestAJobWakesOnlyTheRemoteClaimsOfItsTenant(t *testing.T) {
	costOfJob := map[int]int64{}
	for _, workers := range []int{10, 200} {
		inRemoteShop(t, func(s remoteShop) {
			s.addIdleTenants(40)
			polls := s.startMany(workers, claimOfTenant)
			before := s.counts.statements.Load()
			s.record(tenant(7), oneJob("a", "job"))
			assert.Equal(s, []string{"job"}, polls[7].ids())
			costOfJob[workers] = s.counts.statements.Load() - before
		})
	}
	assert.Equal(t, costOfJob[10], costOfJob[200])
}

func TestRemoteClaimsPollThemselvesIfTheLookoutSeesTooMuch(t *testing.T) {
	inRemoteShop(t, func(s remoteShop) {
		for i := range 120 {
			s.record(tenant(1000+i), jobs(1, occurrence.Record{Trigger: "a", Priority: 1}))
		}
		polls := s.startMany(4, claimOfTenant)
		s.record(tenant(3), oneJob("b", "job"))
		assert.Equal(s, []string{"job"}, polls[3].ids())
	})
}

func TestIdleRemoteClaimsApplyTheirDefinitions(t *testing.T) {
	inRemoteShop(t, func(s remoteShop) {
		req := sameClaim(0)
		req.Definitions = map[string]occurrence.Definition{"a": {AttemptLimit: 3}}
		s.record(tenant(0), oneJob("a", "job"))
		require.NotEmpty(s, s.start(req).ids())
		s.startMany(5, func(n int) occurrence.ClaimOccurrences { return claimOfTenant(1 + n) })
		req.Definitions = map[string]occurrence.Definition{"a": {AttemptLimit: 7}}
		s.start(req)
		settings, err := s.ConfigureTrigger(s.Context(), occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a"})
		require.NoError(s, err)
		assert.Equal(s, 7, settings.AttemptLimit)
	})
}

func TestBusyClaimsApplyTheirDefinitionsToIdleKinds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		claim := func(attempts int) {
			req := occurrence.ClaimOccurrences{Scope: wholeShop, Worker: "w", Max: 1, Triggers: []string{"a", "b"}}
			req.Definitions = map[string]occurrence.Definition{"a": {AttemptLimit: attempts}, "b": {}}
			claimed, err := s.ClaimOccurrences(s.Context(), req)
			require.NoError(s, err)
			require.Len(s, claimed, 1)
			s.complete(claimed)
		}
		s.record(tenant(0), oneJob("a", "job"))
		claim(3)
		s.record(tenant(1), jobs(2, occurrence.Record{Trigger: "b"}))
		claim(7)
		time.Sleep(time.Second)
		claim(7)
		settings, err := s.ConfigureTrigger(s.Context(), occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a"})
		require.NoError(s, err)
		assert.Equal(s, 7, settings.AttemptLimit)
	})
}

// crashWithAll lets the due jobs of tenant 0 be in so many crashes.
func (s remoteShop) crashWithAll(crashes int) {
	for range crashes {
		require.NotEmpty(s, s.claim(tenant(0), 100))
		_, err := s.ExpireWorker(s.Context(), occurrence.ExpireWorker{Scope: tenant(0), Worker: "w"})
		require.NoError(s, err)
	}
}

func TestARemoteWorkerThatCannotTakeAJobLetsTheNextOnePoll(t *testing.T) {
	for name, others := range map[string]int{"one group": 0, "with a lookout": 5} {
		t.Run(name, func(t *testing.T) {
			inRemoteShop(t, func(s remoteShop) {
				s.startMany(others, func(n int) occurrence.ClaimOccurrences { return claimOfTenant(1 + n) })
				s.record(tenant(0), jobs(3, occurrence.Record{Trigger: "a"}))
				s.crashWithAll(2)
				suspect := s.start(sameClaim(0))
				require.Equal(s, []string{"0"}, suspect.ids())
				held := s.start(sameClaim(0))
				assert.Equal(s, []string{"1"}, s.start(sameClaim(1)).ids())
				assert.False(s, held.isDone())

				s.record(tenant(0), oneJob("b", "ordinary"))
				assert.Equal(s, []string{"ordinary"}, held.ids())
				held = s.start(sameClaim(0))
				s.complete(suspect.claimed)
				assert.Equal(s, []string{"2"}, held.ids())
			})
		})
	}
}

func TestARemoteWorkerSharesPollsAgainWhenNothingIsKeptFromIt(t *testing.T) {
	inRemoteShop(t, func(s remoteShop) {
		s.record(tenant(0), jobs(2, occurrence.Record{Trigger: "a"}))
		s.crashWithAll(2)
		require.NotEmpty(s, s.start(sameClaim(0)).ids())
		held := s.start(sameClaim(0))
		require.NotEmpty(s, s.start(sameClaim(1)).ids())
		s.start(sameClaim(2))
		costOfTenSeconds := func() int64 {
			<-timer.After(2 * txn.IdlePause)
			synctest.Wait()
			before := s.counts.statements.Load()
			<-timer.After(10 * txn.IdlePause)
			synctest.Wait()
			return s.counts.statements.Load() - before
		}
		withBoth := costOfTenSeconds()
		held.cancel()
		assert.Equal(s, costOfTenSeconds(), withBoth)
	})
}

func TestARemoteWorkerDrainsForOneLeaseAtMost(t *testing.T) {
	inRemoteShop(t, func(s remoteShop) {
		s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a", AttemptLimit: 2})
		req := sameClaim(0)
		req.Lease = occurrence.MaxLease
		s.record(tenant(0), oneJob("b", "endless"))
		require.NotEmpty(s, s.start(req).ids())
		s.record(tenant(0), jobs(2, occurrence.Record{Trigger: "a"}))
		s.crashWithAll(1)

		req.Lease = 20 * time.Second
		draining := s.start(req)
		<-timer.After(10 * time.Second)
		s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "b", IdempotencyID: "urgent", Priority: 1}))
		<-timer.After(9 * time.Second)
		require.False(s, draining.isDone())
		<-timer.After(2 * time.Second)
		require.Equal(s, []string{"0"}, draining.ids())

		// The endless job has shown that it is harmless, so the next last chance does not wait for it again.
		s.complete(draining.claimed)
		req.Triggers = []string{"a"}
		next := s.start(req)
		require.Equal(s, []string{"1"}, next.ids())

		// The first ordinary job afterwards leaves nothing of all this behind.
		s.complete(next.claimed)
		assert.Equal(s, []string{"urgent0"}, s.start(sameClaim(0)).ids())
		row, err := txn.ReadProperty(s.Context(), s.counts, schema.PropertyByName, schema.WorkerProperty(tenant(0), "w0"))
		require.NoError(s, err)
		assert.Empty(s, row)
	})
}

func TestARemoteWorkerStopsDrainingForAJobThatItCannotGet(t *testing.T) {
	inRemoteShop(t, func(s remoteShop) {
		s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a", AttemptLimit: 2})
		s.record(tenant(0), oneJob("b", "running"))
		require.NotEmpty(s, s.start(sameClaim(0)).ids())
		s.record(tenant(0), oneJob("a", "last"))
		s.crashWithAll(1)
		s.record(tenant(0), oneJob("b", "new"))
		draining := s.start(sameClaim(0))
		require.False(s, draining.isDone())
		s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a", Pause: true})
		<-timer.After(5 * time.Second)
		assert.Equal(s, []string{"new"}, draining.ids())
	})
}

func TestAnOrdinaryRemoteClaimTakesNoMoreRoundTrips(t *testing.T) {
	inRemoteShop(t, func(s remoteShop) {
		s.record(tenant(0), jobs(100, occurrence.Record{Trigger: "a"}))
		costOf := func(remote *jobhost.RemoteClaim) int64 {
			before := s.counts.statements.Load()
			req := occurrence.ClaimOccurrences{Scope: tenant(0), Worker: "w", Max: 32, Wait: time.Minute, Remote: remote}
			claimed, err := s.ClaimOccurrences(s.Context(), req)
			require.NoError(s, err)
			require.Len(s, claimed, 32)
			return s.counts.statements.Load() - before
		}
		remote := &jobhost.RemoteClaim{MaxBytes: jobhost.RemoteClaimBytes}
		costOf(remote) // fills the caches
		assert.Equal(s, costOf(nil), costOf(remote))
	})
}

func TestARemoteClaimReadsFewMorePayloadsThanItLeases(t *testing.T) {
	inRemoteShop(t, func(s remoteShop) {
		const size = 100_000
		large := jobs(40, occurrence.Record{Trigger: "a"})
		for i := range large {
			large[i].Payload = []byte(`"` + strings.Repeat("x", size) + `"`)
		}
		s.record(tenant(0), large)
		req := occurrence.ClaimOccurrences{Scope: tenant(0), Worker: "w", Max: occurrence.MaxClaims}
		req.Remote = &jobhost.RemoteClaim{MaxBytes: 7 * size / 2}
		for range 2 {
			before := s.counts.bytes.Load()
			claimed, err := s.ClaimOccurrences(s.Context(), req)
			require.NoError(s, err)
			assert.Len(s, claimed, 3)
			assert.Less(s, s.counts.bytes.Load()-before, int64(5*size))
		}
	})
}

// The clock stands still, so a claim that has missed a notice is never rescued by its next poll.
func TestRemoteClaimsThatComeAndGoMissNoNotice(t *testing.T) {
	const seed, workers, total = 43, 24, 300
	for _, tenants := range []int{1, 6} {
		inRemoteShop(t, func(s remoteShop) {
			ctx, stop := context.WithCancel(s.Context())
			var completed atomic.Int64
			var cancels [workers]atomic.Pointer[context.CancelFunc]
			var running sync.WaitGroup
			for i := range workers {
				req := sameClaim(i)
				req.Scope = tenant(i % tenants)
				req.Max = 1 + i%3
				running.Go(func() {
					for ctx.Err() == nil {
						call, cancel := context.WithCancel(ctx)
						cancels[i].Store(&cancel)
						claimed, err := s.claimRemotely(call, req)
						assert.True(s, err == nil || call.Err() != nil, "%v", err)
						cancel()
						s.complete(claimed)
						completed.Add(int64(len(claimed)))
					}
				})
			}
			synctest.Wait()
			random := rand.New(rand.NewPCG(seed, 0))
			for i := range total {
				s.record(tenant(random.IntN(tenants)), oneJob("a", fmt.Sprint(i)))
				(*cancels[random.IntN(workers)].Load())()
				if random.IntN(4) == 0 || i == total-1 {
					synctest.Wait()
					assert.EqualValues(s, i+1, completed.Load(), "seed %d, %d tenants", seed, tenants)
				}
			}
			stop()
			running.Wait()
		})
	}
}

// A missedRow hides a row of the table of properties from the first read without a lock, as if its writer had not committed yet.
type missedRow struct {
	driver.Driver
	wasMissed bool
}

func (d *missedRow) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, missedRowTx{tx, d}) })
}

type missedRowTx struct {
	driver.Tx
	driver *missedRow
}

func (t missedRowTx) Read(ctx context.Context, reads ...*driver.Read) error {
	err := t.Tx.Read(ctx, reads...)
	for _, r := range reads {
		if r.Table == &schema.PropertyTable.Table && !r.Lock && !t.driver.wasMissed {
			r.Found.Values = nil
			t.driver.wasMissed = true
		}
	}
	return err
}

func TestARemoteClaimBeginsAgainIfAnotherHasGivenItsWorkerASuspect(t *testing.T) {
	inRemoteShop(t, func(s remoteShop) {
		s.record(tenant(0), jobs(2, occurrence.Record{Trigger: "a"}))
		s.crashWithAll(2)
		require.Equal(s, []string{"0"}, s.start(sameClaim(0)).ids())
		s.record(tenant(0), oneJob("b", "ordinary"))
		db := &missedRow{Driver: s.counts}
		other := remoteShop{jobShop: s.on(db)}
		assert.Equal(s, []string{"ordinary"}, other.start(sameClaim(0)).ids())
		assert.True(s, db.wasMissed)
	})
}
