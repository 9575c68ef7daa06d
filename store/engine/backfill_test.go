package engine_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// withoutHints writes like release 1c69713: it leaves the entries of the wake indexes as they are, and unblocks no job.
type withoutHints struct{ driver.Driver }

func (d withoutHints) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, &withoutHintsTx{Tx: tx}) })
}

type withoutHintsTx struct {
	driver.Tx
	hasEndedJob bool
}

func (t *withoutHintsTx) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		isEnd := func(column int) bool { return w.Table.Columns[column].Name == "ended_at" }
		if w.Table.Name == "occurrences" && w.Kind == driver.Update && w.Len() > 0 {
			setsEnd := slices.ContainsFunc(w.Set, isEnd)
			if t.hasEndedJob && !setsEnd {
				continue
			}
			t.hasEndedJob = setsEnd
		}
		if w.Table.Name == "occurrences" || w.Table.Name == "schedules" {
			w = dropHints(w)
		}
		if err := t.Tx.Write(ctx, w); err != nil {
			return err
		}
	}
	return nil
}

// dropHints relies on the entry being the last two columns of a table, and of each update of several columns.
func dropHints(w driver.Write) driver.Write {
	if w.Kind == driver.Delete || len(w.Set) == 1 {
		return w
	}
	kept := driver.Write{Change: w.Change, Rows: driver.Rows{Width: w.Width}}
	if w.Kind != driver.Insert {
		set := w.Given()[w.Table.Key : w.Width-2]
		kept = driver.Write{Change: &driver.Change{Kind: driver.Update, Table: w.Table, Set: set}, Rows: driver.Rows{Width: w.Width - 2}}
	}
	for i := range w.Len() {
		copy(kept.Add(), w.Row(i)[:w.Width-2])
	}
	return kept
}

func (s *jobShop) oldProcess() *jobShop { return s.on(withoutHints{s.meter.Driver}) }

// upgraded returns a new process, which has opened a store without a backfill and has not migrated it.
func (s *jobShop) upgraded() *jobShop {
	damage(s.T, s.base, "store", map[string]any{"name": "backfill"}, nil)
	return s.on(s.meter)
}

// A program that ends when nothing is due must have seen everything.
func TestFirstClaimRunsTheBackfill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		old := s.oldProcess()
		old.addIdleTenants(600)
		old.record(tenant(0), jobs(3, occurrence.Record{Trigger: "a"}))
		s = s.upgraded()
		for range 3 {
			claimed := s.claim(wholeShop, 10)
			require.Len(t, claimed, 1)
			s.complete(claimed)
		}
		assert.Empty(t, s.claim(wholeShop, 10))
		time.Sleep(367 * 24 * time.Hour)
		assert.Len(t, s.claim(wholeShop, 10), 10, "the timers are indexed")
	})
}

// withoutEvidence is a role that may not read the records of gates.
type withoutEvidence struct {
	driver.Driver
	refusals *int
}

func (d withoutEvidence) Read(ctx context.Context, reads ...*driver.Read) error {
	if len(reads) > 0 && reads[0].Table.Name == "evidence" {
		*d.refusals++
		return &store.UnusableError{Reason: "the user lacks a permission"}
	}
	return d.Driver.Read(ctx, reads...)
}

func TestRoleWithFewRightsWorksBesideAnUnfinishedBackfill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		s.addIdleTenants(40)
		s.oldProcess().record(tenant(0), jobs(1, occurrence.Record{Trigger: "a"}))
		refusals := 0
		s = s.upgraded().on(withoutEvidence{s.meter, &refusals})
		require.NoError(t, engine.Initialise(t.Context(), s.Store))
		assert.Len(t, s.claim(wholeShop, 10), 1)
		assert.Empty(t, s.claim(wholeShop, 10))
		assert.Equal(t, 2, refusals, "the second claim leaves it alone")
		time.Sleep(time.Minute)
		s.claim(wholeShop, 10)
		assert.Equal(t, 3, refusals)
	})
}

func TestBackfillCostsAFinishedStoreOneRead(t *testing.T) {
	s := newJobShop(t)
	s.addIdleTenants(40)
	s.meter.claimCost = claimCost{}
	require.NoError(t, engine.Initialise(t.Context(), s.Store))
	assert.Equal(t, claimCost{rows: 6, calls: 2}, s.meter.claimCost, "the id and the position")
}

func TestBackfillStepsOverFinishedJobs(t *testing.T) {
	s := newJobShop(t)
	s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a", LiveLeases: 100})
	s.record(tenant(0), jobs(2_000, occurrence.Record{Trigger: "a"}))
	for range 20 {
		s.complete(s.claim(tenant(0), 100))
	}
	s.oldProcess().record(tenant(0), jobs(1, occurrence.Record{Trigger: "b"}))
	s = s.upgraded()
	s.meter.rows = 0
	require.NoError(t, engine.Initialise(t.Context(), s.Store))
	assert.Less(t, s.meter.rows, 600)
	violations, err := storeadmin.Verify(t.Context(), s.Store, nil)
	require.NoError(t, err)
	assert.Empty(t, violations)
}

func TestEntriesOfFinishedJobsAreRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		s.addIdleTenants(40)
		require.Empty(t, s.claim(wholeShop, 10))
		s.meter.calls = 0
		require.Empty(t, s.claim(wholeShop, 10))
		clean := s.meter.calls
		s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a", LiveLeases: 100})
		s.record(tenant(0), jobs(50, occurrence.Record{Trigger: "a"}))
		old := s.oldProcess()
		old.complete(old.claim(tenant(0), 100))
		require.Empty(t, s.claim(wholeShop, 10))
		s.meter.calls = 0
		require.Empty(t, s.claim(wholeShop, 10))
		assert.Equal(t, clean, s.meter.calls)
	})
}

func TestBackfillUnblocksOrderKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		require.Empty(t, s.claim(tenant(0), 1))
		s.record(tenant(0), jobs(3, occurrence.Record{Trigger: "a", OrderKey: "\x01"}))
		old := s.oldProcess()
		old.complete(old.claim(tenant(0), 1))
		require.Empty(t, s.claim(tenant(0), 1))
		assert.Len(t, s.upgraded().claim(tenant(0), 1), 1)
	})
}

// The sweep of schedules needs no backfill.
func TestSchedulesOfOldProcessesTick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		for i := range 300 {
			s.schedule(tenant(i), "s", "0 0 1 6 *")
		}
		s.tick(wholeShop)
		old := s.oldProcess()
		old.schedule(tenant(299), "s", "30 * * * *")
		old.schedule(tenant(300), "s", "30 * * * *")
		for end := time.Now().Add(30 * time.Minute); !time.Now().After(end); {
			time.Sleep(s.tick(wholeShop))
		}
		assert.Len(t, s.claim(wholeShop, 10), 2)
	})
}

// Old and new processes record, claim, fail, cancel and complete at random. After the backfill, a new one finishes all, in each key's
// order. Without old processes, it needs no backfill.
func TestNoJobIsHiddenForGood(t *testing.T) {
	tier.Slow(t)
	for seed := range uint64(60) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newJobShop(t)
				s.addIdleTenants(int(seed%2) * 40)
				h := &mixedHistory{jobShop: s, random: rand.New(rand.NewPCG(seed, 0)), waiting: map[string][]string{}}
				processes := []*jobShop{s, s.oldProcess()}
				if seed >= 40 {
					processes = processes[:1]
				}
				for step := range 150 {
					h.step(processes[h.random.IntN(len(processes))], step)
				}
				if len(processes) > 1 {
					s = s.upgraded()
				}
				for poll := 0; poll < 400 && h.hasWaiting(); poll++ {
					time.Sleep(5 * time.Second)
					h.work(s, 0)
				}
				for key, ids := range h.waiting {
					assert.Empty(t, ids, key)
				}
			})
		})
	}
}

type mixedHistory struct {
	*jobShop
	random  *rand.Rand
	waiting map[string][]string // the ids of unfinished jobs, by namespace and order key
}

func (h *mixedHistory) hasWaiting() bool {
	for _, ids := range h.waiting {
		if len(ids) > 0 {
			return true
		}
	}
	return false
}

func (h *mixedHistory) step(process *jobShop, step int) {
	scope := tenant(h.random.IntN(3))
	key := fmt.Sprint(h.random.IntN(3))
	name := scope.Namespace + "/" + key
	switch h.random.IntN(6) {
	case 0, 1:
		pattern := occurrence.Record{Trigger: "a", IdempotencyID: fmt.Sprint(key, "/", step, "/"), OrderKey: key, Priority: h.random.IntN(2)}
		pattern.NotBefore = time.Now().Add(time.Duration(h.random.IntN(30)-20) * time.Second)
		all := jobs(1+h.random.IntN(3), pattern)
		process.record(scope, all)
		process.configure(occurrence.ConfigureTrigger{Scope: scope, Trigger: "a", LiveLeases: 2, AttemptLimit: 100})
		for _, job := range all {
			h.waiting[name] = append(h.waiting[name], job.IdempotencyID)
		}
	case 2:
		h.cancel(process, scope, name)
	case 3:
		time.Sleep(time.Duration(h.random.IntN(30)) * time.Second)
	default:
		h.work(process, 3)
	}
}

func (h *mixedHistory) cancel(process *jobShop, scope countersign.Scope, name string) {
	ids := h.waiting[name]
	if len(ids) == 0 {
		return
	}
	i := h.random.IntN(len(ids))
	_, err := process.CancelOccurrence(h.Context(), occurrence.CancelOccurrence{Scope: scope, ID: occurrence.ID(scope, "a", ids[i]), Operator: "ann"})
	require.NoError(h, err)
	h.waiting[name] = slices.Delete(ids, i, i+1)
}

// work claims jobs. Of ten, so many fail or are abandoned.
func (h *mixedHistory) work(process *jobShop, failures int) {
	for _, job := range process.claim(wholeShop, 5) {
		name := job.Scope.Namespace + "/" + job.IdempotencyID[:1]
		require.Equal(h, h.waiting[name][0], job.IdempotencyID, "the order of %s", name)
		switch n := h.random.IntN(10); {
		case n >= failures:
			process.complete([]occurrence.Claimed{job})
			h.waiting[name] = h.waiting[name][1:]
		case n > 0:
			_, err := process.FailOccurrence(h.Context(), occurrence.FailOccurrence{Scope: job.Scope, Lease: job.Lease})
			require.NoError(h, err)
		}
	}
}
