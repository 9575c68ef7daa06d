//go:build unix

package upgrade

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/cron"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An agedStore is a sound store whose rows a test turns into those that release 1c69713 leaves.
type agedStore struct {
	*testing.T
	engine.Store
	sound     []string           // its export
	leftovers map[string][][]any // rows that this version has deleted, by their tables
}

func newAgedStore(t *testing.T, db engine.Store) *agedStore {
	s := &agedStore{T: t, Store: db, leftovers: map[string][][]any{}}
	s.addFlows()
	s.addJobs()
	s.addEffects()
	s.addCheckpoints()
	s.addDeliveries()
	monthly := occurrence.Schedule{ID: "monthly", Trigger: "monthly", Cron: "0 8 L * *"}
	require.NoError(t, db.SetSchedule(t.Context(), occurrence.SetSchedule{Schedule: monthly}))
	s.sound = s.lines(db)
	return s
}

var (
	shipFlow = flow.Define[int, int]("ship", flow.Options{})
	packFlow = flow.Define[int, int]("pack", flow.Options{})
)

// addFlows prunes a child before its parent, whose pruning deletes it. It leaves the parent's kind paused.
func (s *agedStore) addFlows() {
	ctx := s.Context()
	scope := countersign.DefaultScope()
	worker := occurrence.NewWorker(s.Store, scope, occurrence.WorkerOptions{})
	packer := occurrence.NewWorker(s.Store, scope, occurrence.WorkerOptions{})
	packFlow.Handle(packer, func(_ *flow.Run, n int) (int, error) { return n, nil })
	shipFlow.Handle(worker, func(f *flow.Run, n int) (int, error) {
		child, _ := packFlow.StartChild(f, "pack", n)
		return child.Wait(f, "packed")
	})
	_, err := shipFlow.Start(ctx, s.Store, 1, &occurrence.RecordOptions{ID: "named"})
	require.NoError(s, err)
	_, err = worker.RunDue(ctx)
	require.NoError(s, err)
	finishAndPrune := func(w *occurrence.Worker) {
		_, err := w.RunDue(ctx)
		require.NoError(s, err)
		one := occurrence.PruneOccurrences{Scope: scope, State: occurrence.Completed, Age: time.Nanosecond, Limit: 1}
		require.Eventually(s, func() bool {
			count, err := s.PruneOccurrences(ctx, one)
			return assert.NoError(s, err) && count == 1
		}, processes.Patience, 10*time.Millisecond)
	}
	finishAndPrune(packer)
	before := map[string][][]any{"occurrences": s.rows("occurrences"), "occurrence_ids": s.rows("occurrence_ids")}
	finishAndPrune(worker)
	for name, rows := range before {
		parent := s.rows(name)
		require.Len(s, parent, 1)
		isParent := func(row []any) bool { return assert.ObjectsAreEqual(row[:2], parent[0][:2]) }
		s.leftovers[name] = slices.DeleteFunc(rows, isParent)
		require.Len(s, s.leftovers[name], 1)
	}
	pause := occurrence.ConfigureTrigger{Scope: scope, Trigger: shipFlow.Trigger(), Pause: true, Operator: "ann"}
	_, err = s.ConfigureTrigger(ctx, pause)
	require.NoError(s, err)
}

// addJobs leaves more than a page of jobs, in each unfinished phase, and an order key whose first job has ended.
func (s *agedStore) addJobs() {
	ctx := s.Context()
	scope := countersign.Namespace{EventStore: "aged", Name: "eu"}.Scope()
	_, err := s.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: "aged", Triggers: []trigger.Trigger{{ID: "job", Schema: []byte("true")}}})
	require.NoError(s, err)
	record := func(n int, job occurrence.Record) {
		req := occurrence.RecordOccurrences{Scope: scope}
		for i := range n {
			req.Records = append(req.Records, job)
			req.Records[i].Trigger = "job"
			req.Records[i].IdempotencyID += fmt.Sprint(i)
			req.Records[i].Payload = []byte("1")
		}
		_, err := s.RecordOccurrences(ctx, req)
		require.NoError(s, err)
	}
	claim := func() occurrence.Claimed {
		claimed, err := s.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: scope, Worker: "w"})
		require.NoError(s, err)
		require.Len(s, claimed, 1)
		return claimed[0]
	}
	record(3, occurrence.Record{IdempotencyID: "ordered ", OrderKey: "k"})
	_, err = s.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: scope, Lease: claim().Lease})
	require.NoError(s, err)
	record(2, occurrence.Record{IdempotencyID: "urgent ", Priority: 5})
	claim()
	for i := range 6 {
		record(90, occurrence.Record{IdempotencyID: fmt.Sprint("delayed ", i, " "), NotBefore: time.Now().Add(time.Hour)})
	}
}

func (s *agedStore) commit(owner string, effects ...durable.Intent) {
	_, err := s.CommitOwner(s.Context(), durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Effects: effects})
	require.NoError(s, err)
}

// addEffects leaves an owner that a relay holds, and one that waits.
func (s *agedStore) addEffects() {
	mail := durable.Intent{ID: "e", Kind: "mail", Payload: payload}
	s.commit("leased", mail)
	claimed, err := s.ClaimEffects(s.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(s, err)
	require.Len(s, claimed, 1)
	s.commit("marked", mail)
}

// addCheckpoints erases an owner with pages, drops a projection with pages, and closes an owner with a state. Others of each stay.
func (s *agedStore) addCheckpoints() {
	ctx := s.Context()
	large := proof.Checkpoint{Through: 1, ProjectionVersion: 1, Entries: []proof.Entry{{EntityID: "a", Value: strings.Repeat("v", 17<<10)}}}
	for _, owner := range []string{"closed", "erased", "open"} {
		s.commit(owner)
		require.NoError(s, s.SaveStateCheckpoint(ctx, durable.StateCheckpoint{Owner: owner, Position: 1, Data: payload.Bytes}))
	}
	for _, name := range []string{"dropped", "kept"} {
		claim, err := s.ClaimObserver(ctx, eventlog.ClaimObserver{Key: projection.Key(name), Holder: "h"})
		require.NoError(s, err)
		for _, owner := range []string{"erased", "open"} {
			require.NoError(s, s.SaveCheckpoint(ctx, projection.SaveCheckpoint{Projection: name, Owner: owner, Checkpoint: large, Fence: claim.Fence}))
		}
		_, err = s.SaveObserver(ctx, eventlog.SaveObserver{Key: projection.Key(name), Fence: claim.Fence, Release: true})
		require.NoError(s, err)
	}
	s.leftovers["paged_checkpoints"] = s.rows("paged_checkpoints")
	s.leftovers["checkpoint_pages"] = s.rows("checkpoint_pages")
	s.leftovers["checkpoints"] = slices.DeleteFunc(s.rows("checkpoints"), func(row []any) bool { return row[1] != "closed" })
	require.NoError(s, s.DropProjection(ctx, "dropped"))
	_, err := s.CloseOwner(ctx, durable.EndOwner{Owner: "closed", Operator: "ann", Reason: "asked"})
	require.NoError(s, err)
	_, err = s.EraseOwner(ctx, durable.EndOwner{Owner: "erased", Operator: "ann", Reason: "asked"})
	require.NoError(s, err)
}

func (s *agedStore) addDeliveries() {
	for key, steps := range map[string][]ack.Step{"pay:begun": nil, "pay:finished": {{Event: ack.GiveUp, Value: "no"}}} {
		terms := ack.Terms{Effect: ack.LocalAtomic, Lease: time.Minute}
		_, err := s.AdmitDelivery(s.Context(), ack.AdmitDelivery{Key: key, Delivery: "d", Owner: "w", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: terms, Steps: steps})
		require.NoError(s, err)
	}
}

// age gives each part of the backfill something to do, and lets the store forget that it has had one.
func (s *agedStore) age() {
	s.edit("occurrences", func(job map[string]any) {
		job["event_store"] = nil
		job["wake_at"] = nil
		if job["idempotency_id"] == "ordered 1" {
			job["at"] = int64(1 << 40) // blocked
		}
	})
	s.edit("queue_triggers", func(kind map[string]any) {
		if kind["trigger_id"] == packFlow.Trigger() {
			kind["paused_by"] = "countersign.flow"
			kind["paused_at"] = int64(1)
		}
	})
	s.edit("owners", func(owner map[string]any) {
		if owner["due_kind"] != nil {
			owner["due_kind"] = ":published before"
		}
	})
	s.edit("schedules", func(schedule map[string]any) {
		schedule["last_error"] = (&countersign.MalformedError{Field: cron.ExpressionField, Reason: "has an L"}).Error()
	})
	s.edit("evidence", func(record map[string]any) {
		record["waiting_at"] = map[any]any{"pay:finished": int64(1)}[record["message_key"]]
	})
	for name, rows := range s.leftovers {
		s.write(driver.Put, name, rows)
	}
	s.write(driver.Delete, "store", [][]any{{"backfill"}})
}

func (s *agedStore) rows(table string) (all [][]any) {
	for row, err := range engine.Rows(s.Context(), s.Store, tableOf(table)) {
		require.NoError(s, err)
		row = slices.Clone(row)
		for i, value := range row {
			if b, ok := value.([]byte); ok && b == nil { // SQLite reads an empty blob so, and would write a null
				row[i] = []byte{}
			}
		}
		all = append(all, row)
	}
	require.NotEmpty(s, all, table)
	return all
}

func (s *agedStore) write(kind driver.Kind, table string, rows [][]any) {
	write := driver.Write{Change: &driver.Change{Kind: kind, Table: tableOf(table)}}
	write.Width = len(write.Given())
	for _, row := range rows {
		copy(write.Add(), row)
	}
	require.NoError(s, engine.DriverOf(s.Store).Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, write) }))
}

// edit replaces all rows of a table.
func (s *agedStore) edit(table string, change func(row map[string]any)) {
	rows := s.rows(table)
	s.write(driver.Delete, table, rows)
	columns := tableOf(table).Columns
	for _, row := range rows {
		named := map[string]any{}
		for i, c := range columns {
			named[c.Name] = row[i]
		}
		change(named)
		for i, c := range columns {
			row[i] = named[c.Name]
		}
	}
	s.write(driver.Put, table, rows)
}

// lines returns the records of an export.
func (s *agedStore) lines(db engine.Store) []string {
	return slices.DeleteFunc(strings.Split(string(exportOf(s.T, db)), "\n"), func(line string) bool {
		return strings.HasPrefix(line, `{"records"`)
	})
}

func (s *agedStore) requireSound(db engine.Store, after string) {
	s.Helper()
	require.Equal(s, s.sound, s.lines(db), after)
}

// process returns the store as a new process sees it, which dies before it begins more transactions than these.
func (s *agedStore) process(transactions int) engine.Store {
	return engine.New(&mortalDriver{engine.DriverOf(s.Store), transactions}, engine.Options{BusyTimeout: time.Minute})
}

var errDied = errors.New("the process has died")

type mortalDriver struct {
	driver.Driver
	transactions int
}

func (d *mortalDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if d.transactions == 0 {
		return errDied
	}
	d.transactions--
	return d.Driver.Transact(ctx, body)
}

// testBackfill checks that each way to the backfill gives back the sound rows. reopen opens the store as a user does, and empty
// returns a new one of the same kind.
func testBackfill(t *testing.T, db engine.Store, reopen func(), empty func() engine.Store) {
	ctx := t.Context()
	s := newAgedStore(t, db)
	s.age()
	violations, err := storeadmin.Verify(ctx, db, nil)
	require.NoError(t, err)
	assert.True(t, slices.ContainsFunc(violations, func(v storeadmin.Violation) bool { return v.Rule == "occurrence_hidden" }))
	assert.Equal(t, 1, strings.Count(fmt.Sprint(violations), "no earlier job has that key"), "only the first blocked job is stranded")

	imported := empty()
	require.NoError(t, storeadmin.Import(ctx, imported, bytes.NewReader(exportOf(t, db))))
	s.requireSound(imported, "an import")
	reopen()
	s.requireSound(db, "a migration")
	require.NoError(t, engine.Initialise(ctx, s.process(0)), "nothing is left")

	s.age()
	crashes := 0
	for err := errDied; err != nil; crashes++ { // without a stored position, each process would stop at the same place
		require.ErrorIs(t, err, errDied)
		require.Less(t, crashes, 50)
		err = engine.Initialise(ctx, s.process(1))
	}
	assert.Greater(t, crashes, 8)
	s.requireSound(db, "crashes")

	s.age()
	var running sync.WaitGroup
	for range 3 {
		running.Go(func() { assert.NoError(t, engine.Initialise(ctx, s.process(100))) })
	}
	running.Wait()
	s.requireSound(db, "several processes")
}

func TestBackfill(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	t.Run("memory", func(t *testing.T) {
		db := memory.New()
		reopen := func() { require.NoError(t, engine.Initialise(t.Context(), db.Store)) }
		testBackfill(t, db.Store, reopen, func() engine.Store { return memory.New().Store })
	})
	for _, kind := range processes.Kinds {
		t.Run(kind, func(t *testing.T) {
			if kind != "sqlite" {
				tier.Thorough(t) // in CI, TestStoresOfReleases has the backfill of the oldest stores on the servers
			}
			open := func(at processes.Place) engine.Store {
				db, err := at.Open(t.Context())
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, db.Close()) })
				return processes.EngineOf(db)
			}
			at := newPlace(t, kind)
			testBackfill(t, open(at), func() { open(at) }, func() engine.Store { return open(newPlace(t, kind)) })
		})
	}
}
