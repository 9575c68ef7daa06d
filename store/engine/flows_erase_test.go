package engine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/testing/harness/flowshop"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func (s flowShop) erasure(id string) occurrence.EraseOccurrence {
	return occurrence.EraseOccurrence{Scope: s.Scope, ID: id, Operator: "ann", Reason: "asked"}
}

func (s flowShop) erase(id string) occurrence.Settled {
	s.t.Helper()
	erased, err := s.db.EraseOccurrence(s.t.Context(), s.erasure(id))
	require.NoError(s.t, err)
	return erased
}

// family returns the jobs of the order that waits for its children.
func (s flowShop) family() []string {
	const p = flowshop.Parent
	return []string{s.Job(p), s.Job(p, "quick"), s.Job(p, "slow"), s.Job(p, "quick", "label"), s.Job(p, "slow", "label")}
}

// isDeleted reports whether pruning has deleted a child together with its parent's history.
func (s flowShop) isDeleted(id string) bool {
	_, err := s.db.ReadOccurrence(s.t.Context(), occurrence.ReadOccurrence{Scope: s.Scope, ID: id})
	_, isUnknown := errors.AsType[*occurrence.UnknownOccurrenceError](err)
	return isUnknown
}

func (s flowShop) isErased(id string) bool {
	job := s.Read(id)
	return !job.EndedAt.IsZero() && job.Cause == "" && !strings.Contains(fmt.Sprintf("%s", []any{job.Payload, job.Receipts, job.OrderKey}), flowshop.Private)
}

// A countingDriver calls a function before each transaction, and fails it if that does. It notes the most rows that one has written.
type countingDriver struct {
	driver.Driver
	before   func() error
	mostRows int
}

func (d *countingDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if err := d.before(); err != nil {
		return err
	}
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		counted := &countingTx{Tx: tx}
		err := body(ctx, counted)
		d.mostRows = max(d.mostRows, counted.rows)
		return err
	})
}

type countingTx struct {
	driver.Tx
	rows int
}

func (t *countingTx) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		t.rows += w.Len()
	}
	return t.Tx.Write(ctx, writes...)
}

// eraseInSmallSteps erases the order that waits for its children, and calls a function before one of the transactions. It reports
// whether there were so many.
func (s flowShop) eraseInSmallSteps(at int, meanwhile func() error) (hasCalled bool, err error) {
	count := 0
	steps := &countingDriver{Driver: engine.DriverOf(s.db.Store), before: func() error {
		count++
		if count-1 != at {
			return nil
		}
		return meanwhile()
	}}
	_, err = engine.New(steps, engine.Options{MaxDeletes: 2}).EraseOccurrence(s.t.Context(), s.erasure(s.Job(flowshop.Parent)))
	return count > at, err
}

func TestInterruptedErasureOfAFlowIsFinishedByTheSameRequest(t *testing.T) {
	for at := 0; ; at++ {
		s := newFlowShop(t)
		hasFailed, err := s.eraseInSmallSteps(at, func() error { return &store.UnavailableError{Reason: "a crash"} })
		if !hasFailed {
			require.NoError(t, err)
			require.Greater(t, at, 10)
			acts, err := s.db.ListActs(t.Context(), audit.ListActs{})
			require.NoError(t, err)
			assert.Len(t, acts.Acts, 1)
			return
		}
		root := s.Read(s.Job(flowshop.Parent))
		require.Error(t, err)
		assert.Equal(t, !root.EndedAt.IsZero(), errors.Is(err, countersign.ErrUnknownOutcome), "transaction %d: %v", at, err)
		assert.NotEmpty(t, root.OrderKey, "a search must find the flow until all is erased")
		assert.Empty(t, s.violations())

		s.Advance(time.Hour) // and retention takes what it can of the histories
		_, err = retention.PruneAll(t.Context(), s.db, retention.Policy{Jobs: time.Duration(at%2) * time.Minute}, nil)
		require.NoError(t, err)
		assert.False(t, s.erase(root.ID).Already)
		for i, id := range s.family() {
			assert.True(t, s.isDeleted(id) || s.isErased(id), "member %d after transaction %d", i, at)
		}
		assert.True(t, s.erase(root.ID).Already)
	}
}

func TestErasureOfAFlowMissesNothingThatHappensMeanwhile(t *testing.T) {
	for at, hasCalled := 0, true; hasCalled; at++ {
		s := newFlowShop(t)
		var err error
		hasCalled, err = s.eraseInSmallSteps(at, func() error {
			_, err := s.db.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{Scope: s.Scope, State: occurrence.Cancelled})
			if err == nil {
				_, err = s.db.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{Scope: s.Scope, State: occurrence.Completed})
			}
			return err
		})
		require.NoError(t, err)
		for i, id := range s.family() {
			assert.True(t, s.isDeleted(id) || s.isErased(id), "member %d with pruning before transaction %d", i, at)
		}
	}
}

func TestErasureFindsAChildThatIsStartedBeforeItsParentIsStopped(t *testing.T) {
	s := newFlowShop(t)
	_, err := s.db.DropNamespace(t.Context(), jobstep.Namespace(s.Scope))
	require.NoError(t, err)
	_, err = flowshop.Order.Start(t.Context(), s.db, flowshop.Private, &occurrence.RecordOptions{ID: flowshop.Parent})
	require.NoError(t, err)
	s.Shop = &flowshop.Shop{T: t, DB: s.db, Scope: s.Scope}
	_, err = s.eraseInSmallSteps(1, func() error { // the erasure has read the empty history
		s.Run()
		return nil
	})
	require.NoError(t, err)
	for _, id := range s.family() {
		assert.True(t, s.isErased(id))
	}
}

func TestErasureFindsTheChildrenOfADamagedHistory(t *testing.T) {
	s := newFlowShop(t)
	s.rewrite(s.Job(flowshop.Parent), "flow-step/slow", `"position":3`, `"position":"3"`)
	s.erase(s.Job(flowshop.Parent))
	for _, id := range s.family() {
		assert.True(t, s.isErased(id))
	}
	assert.Empty(t, s.violations())
}

func TestDryRunErasesNothingOfAFlow(t *testing.T) {
	s := newFlowShop(t)
	subject := countersign.NewSubject(countersign.JobSubject, s.Job(flowshop.Parent))
	_, err := ops.Do(t.Context(), s.db, ops.Decision{Subject: subject, Action: ops.Erase, Operator: "ann", Reason: "asked", DryRun: true})
	require.NoError(t, err)
	s.Advance(flowshop.Pause)
	s.Finish()
}

// longFlow starts a flow with more receipts than a transaction of pruning deletes, and more children than one of an erasure takes. It
// runs it to its end.
func longFlow(t *testing.T, db *memory.Store) string {
	t.Helper()
	long := flow.Define[string, string]("long", flow.Options{})
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	long.Handle(w, func(f *flow.Run, input string) (_ string, err error) {
		for i := range 1_100 {
			_, _ = flowshop.Part.StartChild(f, fmt.Sprint(i), input)
		}
		for i := range 1_400 {
			_, err = flow.Call(f, fmt.Sprint("call ", i), func(context.Context, string) (string, error) { return input, nil }, nil)
		}
		return input, err
	})
	ref, err := long.Start(t.Context(), db, flowshop.Private, &occurrence.RecordOptions{ID: "long"})
	require.NoError(t, err)
	_, err = w.RunDue(t.Context())
	require.NoError(t, err)
	_, err = ref.Wait(t.Context(), db)
	require.NoError(t, err)
	return occurrence.ID(countersign.DefaultScope(), long.Trigger(), "long")
}

// countRows returns how many rows of a table have a text.
func countRows(t *testing.T, db *memory.Store, name, text string) (count int) {
	t.Helper()
	for _, table := range engine.Tables() {
		if table.Name != name {
			continue
		}
		for row, err := range engine.Rows(t.Context(), db.Store, table) {
			require.NoError(t, err)
			if strings.Contains(fmt.Sprintf("%s", row), text) {
				count++
			}
		}
	}
	return count
}

func TestLongFlowIsErasedAndPrunedInLimitedTransactions(t *testing.T) {
	tier.Slow(t)
	ctx := t.Context()
	db := memory.New()
	job := longFlow(t, db)
	var export bytes.Buffer
	require.NoError(t, storeadmin.Export(ctx, db.Store, &export))
	pruned := memory.New()
	require.NoError(t, storeadmin.Import(ctx, pruned.Store, &export))

	count, err := pruned.PruneOccurrences(ctx, occurrence.PruneOccurrences{Scope: countersign.DefaultScope(), State: occurrence.Completed})
	require.NoError(t, err)
	assert.Equal(t, 1, count)
	assert.Zero(t, countRows(t, pruned, "effect_receipts", ""))
	assert.Zero(t, countRows(t, pruned, "evidence", ""))

	for _, db := range []*memory.Store{db, pruned} {
		counted := &countingDriver{Driver: engine.DriverOf(db.Store), before: func() error { return nil }}
		_, err := engine.New(counted, engine.Options{}).EraseOccurrence(ctx, occurrence.EraseOccurrence{Scope: countersign.DefaultScope(), ID: job, Operator: "ann"})
		require.NoError(t, err)
		assert.LessOrEqual(t, counted.mostRows, 4_000, "receipts, and the evidence of their calls")
		assert.Zero(t, countRows(t, db, "occurrences", flowshop.Private))
		assert.Zero(t, countRows(t, db, "effect_receipts", flowshop.Private))
		assert.Zero(t, countRows(t, db, "evidence", ""))
	}
}
