//go:build unix

package upgrade

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/storedsteps"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests are about the jobs that have stored steps and are no flows. The migration stops them.

// orderJob is the kind of those jobs, also in the releases' stores.
var orderJob = occurrence.Define[string]("order", occurrence.JobOptions{})

// runOrders returns what a worker with ordinary handlers runs now.
func runOrders(t *testing.T, db occurrence.Queue, scope countersign.Scope) (ran []string) {
	t.Helper()
	var mu sync.Mutex
	note := func(what string) error {
		mu.Lock()
		defer mu.Unlock()
		ran = append(ran, what)
		return nil
	}
	w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	orderJob.Handle(w, func(_ context.Context, order string, _ occurrence.Claimed) error { return note(order) })
	orderJob.OnGiveUp(w, func(_ context.Context, order string, _ occurrence.Claimed, _ occurrence.Occurrence) error {
		return note("undo " + order)
	})
	_, err := w.RunDue(t.Context())
	require.NoError(t, err)
	return ran
}

// requireStopped checks that a job asks for an operator, and that no request starts it.
func requireStopped(t *testing.T, db store.Backend, scope countersign.Scope, kind, id string) {
	t.Helper()
	ctx := t.Context()
	job, err := db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, kind, id)})
	require.NoError(t, err)
	require.Equal(t, occurrence.Quarantined, job.State, id)
	assert.Regexp(t, "settle .*calls.* cancel", job.LastError)

	_, err = db.RetryQuarantined(ctx, occurrence.RetryQuarantined{Scope: scope, ID: job.ID, Operator: "ann"})
	require.ErrorAs(t, err, new(*occurrence.GivenUpError), id)
	require.ErrorContains(t, err, "settle its calls, and cancel it")
	subject := countersign.NewSubject(countersign.JobSubject, job.ID)
	story, err := ops.Show(ctx, db, subject, ops.ShowOptions{})
	require.NoError(t, err)
	assert.NotContains(t, story.Items[0].Actions, ops.Retry)
	for _, action := range []ops.Action{ops.Retry, ops.Run} {
		_, err = ops.Do(ctx, db, ops.Decision{Action: action, Subject: subject, Operator: "ann", Reason: "test"})
		require.ErrorIs(t, err, countersign.ErrRefused, "%s of %s", action, id)
	}
}

// withoutStops deletes from a release's content what the stop of its orders changes. It reports whether there are any.
func (c recordedContent) withoutStops() (hasOrders bool) {
	for name, job := range c.Content {
		if !strings.HasPrefix(name, "job order") {
			continue
		}
		hasOrders = true
		for field := range strings.FieldsSeq("State LastError Worker LeaseUntil ClaimedAt DueAt EndedAt WaitReason") {
			delete(job.(map[string]any), field)
		}
	}
	return hasOrders
}

// settleOrders does what the errors of a release's orders say. Each order is named after where its release has left it.
func settleOrders(t *testing.T, db processes.Database) {
	ctx := t.Context()
	const compensation = "order" + jobstep.GiveUpSuffix
	jobs := [][2]string{{compensation, "given up"}}
	for _, id := range []string{"asleep", "not shipped", "not charged", "in doubt", "abandoned", "given up"} {
		jobs = append(jobs, [2]string{"order", id})
	}
	for _, job := range jobs {
		requireStopped(t, db, shopQueue, job[0], job[1])
	}
	assert.Empty(t, runOrders(t, db, shopQueue))
	status, err := ops.Status(ctx, db)
	require.NoError(t, err)
	stuck := map[string]int{}
	for _, b := range status {
		stuck[path.Base(b.Name)] += b.Stuck
	}
	assert.Equal(t, []int{6, 1}, []int{stuck["order"], stuck[compensation]}, "they raise the alarm: %v", stuck)

	decide := func(d ops.Decision, subject countersign.Subject) {
		story, err := ops.Show(ctx, db, subject, ops.ShowOptions{})
		require.NoError(t, err)
		require.Contains(t, story.Items[0].Actions, d.Action, subject)
		d.Subject = subject
		d.Seen = story.Items[0].Seen
		d.Operator = "ann"
		d.Reason = "asked the bank"
		_, err = ops.Do(ctx, db, d)
		require.NoError(t, err, subject)
	}
	for id, d := range map[string]ops.Decision{"in doubt": {Action: ops.Found, Evidence: "ch_1"}, "abandoned": {Action: ops.Absent}} {
		decide(d, countersign.NewSubject(countersign.DeliverySubject, jobstep.CallKey(occurrence.ID(shopQueue, "order", id), "charge")))
		requireStopped(t, db, shopQueue, "order", id)
	}
	assert.Empty(t, runOrders(t, db, shopQueue), "after their calls are settled")
	for _, job := range jobs {
		decide(ops.Decision{Action: ops.Cancel}, countersign.NewSubject(countersign.JobSubject, occurrence.ID(shopQueue, job[0], job[1])))
	}
	assert.Empty(t, runOrders(t, db, shopQueue), "after their cancellation")
}

// A steppedStore is a store in which a test leaves jobs as release 0.13 would.
type steppedStore struct {
	*agedStore
	db    *memory.Store
	clock *manualClock
}

func newSteppedStore(t *testing.T) *steppedStore {
	clock := newClock(time.Now())
	db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock})
	return &steppedStore{agedStore: &agedStore{T: t, Store: db.Store}, db: db, clock: clock}
}

func (s *steppedStore) record(o occurrence.RecordOptions) {
	_, err := orderJob.Record(s.Context(), s.db, o.ID, &o)
	require.NoError(s, err)
}

// begin records an order, and claims it.
func (s *steppedStore) begin(o occurrence.RecordOptions) occurrence.Claimed {
	o.Priority = 1
	s.record(o)
	claim := occurrence.ClaimOccurrences{Scope: o.Scope, Worker: "old", Lease: occurrence.MaxLease, Triggers: []string{"order"}}
	claim.Definitions = map[string]occurrence.Definition{"order": {}}
	claimed, err := s.ClaimOccurrences(s.Context(), claim)
	require.NoError(s, err)
	require.Len(s, claimed, 1)
	require.Equal(s, o.ID, claimed[0].IdempotencyID)
	return claimed[0]
}

// withStep is begin for an order that stores a step.
func (s *steppedStore) withStep(o occurrence.RecordOptions) occurrence.Claimed {
	job := s.begin(o)
	require.NoError(s, storedsteps.Write(s.Context(), s.db, job, jobstep.Result, "charge", "ch_1"))
	return job
}

func (s *steppedStore) fail(job occurrence.Claimed, isLast bool) {
	_, err := s.FailOccurrence(s.Context(), occurrence.FailOccurrence{Scope: job.Scope, Lease: job.Lease, Error: "no lorry", Never: isLast})
	require.NoError(s, err)
}

// reopen gives the store the position of release 0.13, and returns a new process that has not migrated it.
func (s *steppedStore) reopen(beforeTransaction func() error) *memory.Store {
	s.edit("store", func(property map[string]any) {
		if property["name"] == "backfill" {
			property["value"] = `{"part":7}`
		}
	})
	return &memory.Store{Store: engine.New(hookedDriver{engine.DriverOf(s.Store), beforeTransaction}, engine.Options{BusyTimeout: time.Minute})}
}

func (s *steppedStore) verify(db engine.Store) string {
	violations, err := storeadmin.Verify(s.Context(), db, nil)
	require.NoError(s, err)
	return fmt.Sprint(violations)
}

func TestOnlyUnfinishedJobsWithStepsAreStopped(t *testing.T) {
	for name, scope := range map[string]countersign.Scope{
		"application": shopQueue,
		"tenant":      countersign.Namespace{EventStore: "shop", Name: "eu"}.Scope(),
	} {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			s := newSteppedStore(t)
			as := func(id string) occurrence.RecordOptions {
				return occurrence.RecordOptions{Scope: scope, ID: id, OrderKey: id}
			}
			leased := s.withStep(as("leased"))
			s.fail(s.withStep(as("delayed")), false)
			s.fail(s.withStep(as("quarantined")), true)
			require.NoError(t, s.withStep(as("completed")).Complete(ctx, s.db))
			s.fail(s.begin(as("failed for good")), true)
			healthy := s.begin(as("with a receipt"))
			_, err := s.RecordEffect(ctx, receipt.RecordEffect{Effect: healthy.OwnEffect("step/mail")})
			require.NoError(t, err)
			s.fail(healthy, false)
			ready := s.begin(as("ready"))
			require.NoError(t, storedsteps.Write(ctx, s.db, ready, jobstep.Sleep, "wait", time.Second))
			_, err = s.ReleaseOccurrence(ctx, occurrence.ReleaseOccurrence{Scope: scope, Lease: ready.Lease})
			require.NoError(t, err)
			for _, id := range []string{"second", "third"} {
				s.record(occurrence.RecordOptions{Scope: scope, ID: id, OrderKey: "ready"})
			}
			_, err = s.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: scope, Trigger: "order", LiveLeases: 1})
			require.NoError(t, err)
			s.clock.add(2 * occurrence.FirstRetry)
			assert.Equal(t, 4, strings.Count(s.verify(s.Store), "is no flow and can run again"))

			imported := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: s.clock})
			require.NoError(t, storeadmin.Import(ctx, imported.Store, bytes.NewReader(exportOf(t, s.Store))))
			migrated := s.reopen(goAhead)
			require.NoError(t, engine.Initialise(ctx, migrated.Store))
			again := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: s.clock})
			require.NoError(t, storeadmin.Import(ctx, again.Store, bytes.NewReader(exportOf(t, migrated.Store))))
			assert.Equal(t, string(exportOf(t, imported.Store)), string(exportOf(t, again.Store)), "a second stop changes nothing")

			for _, db := range []*memory.Store{imported, migrated, again} {
				require.ErrorAs(t, leased.Complete(ctx, db), new(*occurrence.LeaseLostError))
				assert.ElementsMatch(t, []string{"undo failed for good", "with a receipt", "second", "third"}, runOrders(t, db, scope))
				for _, id := range []string{"leased", "delayed", "quarantined", "ready"} {
					requireStopped(t, db, scope, "order", id)
				}
				assert.Equal(t, "[]", s.verify(db.Store))
			}
		})
	}
}

func TestStopGoesThroughAllPagesOfReceipts(t *testing.T) {
	s := newSteppedStore(t)
	const jobs, steps = 600, 4
	for i := range jobs {
		job := s.begin(occurrence.RecordOptions{Scope: shopQueue, ID: fmt.Sprint(i)})
		for step := range steps {
			require.NoError(t, storedsteps.Write(t.Context(), s.db, job, jobstep.Result, fmt.Sprint(step), 1))
		}
		s.fail(job, i%2 == 0)
	}
	s.clock.add(time.Hour)
	db := s.reopen(goAhead)
	assert.Empty(t, runOrders(t, db, shopQueue), "the first claim stops them")
	assert.Equal(t, "[]", s.verify(db.Store))
}

func TestNoJobIsClaimedBeforeTheStop(t *testing.T) {
	s := newSteppedStore(t)
	s.fail(s.withStep(occurrence.RecordOptions{Scope: shopQueue, ID: "charged"}), false)
	s.clock.add(time.Hour)
	var failures atomic.Int32
	db := s.reopen(func() error {
		if failures.Add(-1) >= 0 {
			return &store.BusyError{}
		}
		return nil
	})
	claim := occurrence.ClaimOccurrences{Scope: shopQueue, Worker: "new"}

	err := engine.InTx(t.Context(), db.Store, func(ctx context.Context, tx engine.Tx) error {
		claimed, err := tx.ClaimOccurrences(ctx, claim)
		require.NoError(t, err)
		assert.Empty(t, claimed, "in a caller's transaction")
		return errDied
	})
	require.ErrorIs(t, err, errDied)

	for n := range int32(4) { // whichever transaction is the first to succeed, it is not that of the lease
		failures.Store(4 - n)
		claimed, _ := db.ClaimOccurrences(t.Context(), claim)
		assert.Empty(t, claimed, "after the stop has failed")
	}
	failures.Store(0)
	assert.Empty(t, runOrders(t, db, shopQueue))
	requireStopped(t, db, shopQueue, "order", "charged")
}
