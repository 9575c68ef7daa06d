package selftest

import (
	"context"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/cases/jobs"
	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// crashesOn returns a fault that dereferences nil for requests of one type.
func crashesOn[R any]() fault {
	return instead(func(_ context.Context, b *broken, _ R, _ func(R) (any, error)) (any, error) {
		return b.outside.outside.outside, nil
	})
}

// requireOneCrash checks that a verdict has one short failure, which names the place and a cause.
func requireOneCrash(t *testing.T, v suite.Verdict, place string) {
	t.Helper()
	require.Len(t, v.Failures, 1, v.Case)
	assert.Contains(t, v.Failures[0], place, v.Case)
	assert.Equal(t, 1, strings.Count(v.Failures[0], suite.CauseLabel), v.Failures[0])
	assert.NotContains(t, v.Failures[0], "nil pointer")
	assert.Less(t, strings.Count(v.Failures[0], "\n"), 10, v.Failures[0])
}

func TestPanicOfABackendFailsTheCase(t *testing.T) {
	for name, f := range map[string]fault{
		inNames:                               crashesOn[durable.Commit](),
		inOwners:                              crashesOn[durable.Commit](),
		"concurrency/owners_are_linearizable": crashesOn[durable.AdvanceFence](),
		"queues/waiting_workers_are_woken":    crashesOn[occurrence.ClaimOccurrences](), // the case waits for that goroutine
		"queues/cancelled_job_is_told_and_does_not_overlap":                       crashesOn[occurrence.FailOccurrence]().and(crashesOn[occurrence.ReleaseOccurrence]()),
		"acknowledgment/replay_a_terminally_failed_item":                          crashesOn[ack.AdmitDelivery](),
		"acknowledgment/publish_an_outbox_item_then_crash_before_marking_it_sent": crashesOn[relay.SettleEffects](),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			requireOneCrash(t, caseNamed(t, name).Try(t.Context(), f.harness()), "guard_test.go")
		})
	}
}

func TestPanicInTheRetryOfAProjectionFailsTheCase(t *testing.T) {
	f := instead(func(_ context.Context, _ *broken, r eventlog.ReadEvents, next func(eventlog.ReadEvents) (any, error)) (any, error) {
		if r.Filter.Source != "" {
			panic("no index of sources")
		}
		return next(r)
	})
	requireOneCrash(t, caseNamed(t, "projections/failing_owner_is_not_hidden_by_a_skip").Try(t.Context(), f.harness()), "no index of sources")
}

func TestPanicOutsideOfRequestsFailsTheCase(t *testing.T) {
	inCleanup := goodHarness()
	inCleanup.New = func(t suite.T) suite.Opener {
		t.Cleanup(func() { panic("in a cleanup") })
		return goodHarness().New(t)
	}
	for place, h := range map[string]suite.Harness{
		"in New":        {New: func(suite.T) suite.Opener { panic("in New") }},
		"in the opener": fault{opened: func(*data) { panic("in the opener") }}.harness(),
		"in Close":      fault{closes: func(*broken) error { panic("in Close") }}.harness(),
		"in a cleanup":  inCleanup,
	} {
		requireOneCrash(t, caseNamed(t, "queues/wide_integers_are_compared_exactly").Try(t.Context(), h), place)
	}
}

func TestCasesRunAfterAProbeHasPanicked(t *testing.T) {
	h := fault{
		atomically: func(context.Context, *broken, func(context.Context, store.Backend) error) error {
			panic("in Atomically")
		},
		closes: func(*broken) error { panic("in Close") },
	}.harness()
	hasRun := false
	later := suite.Case{Group: "test", Name: "later", Needs: []suite.Need{suite.NeedAnswers}, Run: func(suite.T, suite.Harness) { hasRun = true }}
	v := verdictOf(t, func(t suite.T) { catalogue.RunAll(t, h, []suite.Case{later}) })
	require.Len(t, v.Failures, 2)
	assert.Contains(t, v.Failures[0], "suite/runs_an_empty_transaction: the case has crashed: in Atomically")
	assert.Contains(t, v.Failures[1], "suite/closes_a_handle: the case has crashed: in Close")
	assert.True(t, hasRun)
}

func TestGoroutineThatOutlivesItsCaseIsSilent(t *testing.T) {
	var late suite.T
	t.Run("case", func(t *testing.T) { suite.Guard(t, "", func(t suite.T) { late = t }) })
	var goroutine sync.WaitGroup
	goroutine.Go(func() {
		late.Logf("package testing would panic")
		late.Errorf("or fail the test")
		late.Fatalf("also here")
	})
	goroutine.Wait()
}

func TestHarnessGetsTheTestAndCanSkipIt(t *testing.T) {
	var skipped *testing.T
	t.Run("case", func(t *testing.T) {
		skipped = t
		caseNamed(t, inNames).Run(t, suite.Harness{New: func(t suite.T) suite.Opener {
			t.(*testing.T).Skip("as a harness does that has no server")
			return nil
		}})
		t.Error("the test goes on")
	})
	assert.True(t, skipped.Skipped())
}

func TestHangFailsTheCaseAndSlownessDoesNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		released := make(chan struct{})
		defer close(released)
		stuck := sends(func(*broken, *durable.Commit) { <-released })
		v := caseNamed(t, inNames).Try(t.Context(), stuck.harness())
		require.Len(t, v.Failures, 1)
		assert.Contains(t, v.Failures[0], "the case hangs: nothing has happened for 3m0s")
		assert.Contains(t, v.Failures[0], "guard_test.go")

		slow := sends(func(*broken, *durable.Commit) { time.Sleep(2 * time.Minute) })
		assert.Empty(t, caseNamed(t, "retention/closed_owners_refuse_commits").Try(t.Context(), slow.harness()).Failures)
	})
}

// A caselessDriver finds the rows of one table by the lower case of the names that it is asked for.
type caselessDriver struct {
	driver.Driver
	table string
}

type caselessTx struct {
	driver.Tx
	table string
}

func (d caselessDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, caselessTx{tx, d.table}) })
}

func (tx caselessTx) Read(ctx context.Context, reads ...*driver.Read) error {
	for _, r := range reads {
		for i, v := range r.LookUps.Values {
			if name, isText := v.(string); isText && r.Table.Name == tx.table {
				r.LookUps.Values[i] = strings.ToLower(name)
			}
		}
	}
	return tx.Tx.Read(ctx, reads...)
}

func caselessHarness(table string) suite.Harness {
	return suite.Harness{New: func(suite.T) suite.Opener {
		medium := memory.NewMedium()
		return func(_ context.Context, o suite.OpenOptions) (suite.Backend, error) {
			rows := memory.OpenWith(medium, &memory.Options{Clock: o.Clock})
			db := caselessDriver{engine.DriverOf(rows.Store), table}
			return &concurrentStore{Store: engine.New(db, engine.Options{BusyTimeout: time.Minute}), Closer: rows}, nil
		}
	}}
}

func TestCollationIsNamed(t *testing.T) {
	uniqueKeys := suite.Case{Run: func(t suite.T, h suite.Harness) {
		s := session.New(t, h)
		jobs.RecordJob(s, 1, occurrence.RecordOptions{UniqueKey: "key"})
		jobs.RecordJob(s, 2, occurrence.RecordOptions{UniqueKey: "Key"})
	}}
	for table, c := range map[string]suite.Case{"owners": caseNamed(t, inNames), "sequences": caseNamed(t, inNames), "unique_keys": uniqueKeys} {
		v := c.Try(t.Context(), caselessHarness(table))
		require.Len(t, v.Failures, 1, table)
		assert.Contains(t, v.Failures[0], "in table "+table+" when it was asked for another name")
	}
	trimming := sends(func(_ *broken, c *durable.Commit) { c.Inbox.ID = strings.TrimRight(c.Inbox.ID, " ") })
	assert.Contains(t, strings.Join(caseNamed(t, inNames).Try(t.Context(), trimming.harness()).Failures, "\n"), suite.CauseLabel+catalogue.CauseText)
}

func TestLikelyCausesBelongToCases(t *testing.T) {
	causes := maps.Clone(catalogue.LikelyCauses)
	maps.Copy(causes, catalogue.AdapterCauses)
	for name := range causes {
		assert.True(t, slices.ContainsFunc(catalogue.Cases(), func(c suite.Case) bool { return c.Group == name || c.String() == name }), name)
	}
}

func TestGoroutinesOfCasesDeferFailOnPanic(t *testing.T) {
	files, err := filepath.Glob("../*/*.go")
	require.NoError(t, err)
	ofSubjects, err := filepath.Glob("../cases/*/*.go")
	require.NoError(t, err)
	require.NotEmpty(t, ofSubjects)
	exempt := []string{"../catalogue/run.go", "../suite/try.go", "../crashes/appends.go", "../crashes/leased.go"}
	positions := token.NewFileSet()
	for _, name := range slices.Concat(files, ofSubjects) {
		if strings.HasSuffix(name, "_test.go") || slices.Contains(exempt, filepath.ToSlash(name)) {
			continue // their goroutines run whole cases, or in a child process
		}
		file, err := parser.ParseFile(positions, name, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for node := range ast.Preorder(file) {
			if started := startedBy(node); started != nil && !isSafeGoroutine(started) {
				t.Errorf("%s: the goroutine must defer suite.FailOnPanic", positions.Position(node.Pos()))
			}
		}
	}
}

// startedBy returns the function that a node starts as a goroutine, or nil.
func startedBy(node ast.Node) ast.Expr {
	switch node := node.(type) {
	case *ast.GoStmt:
		return node.Call.Fun
	case *ast.CallExpr:
		if method, ok := node.Fun.(*ast.SelectorExpr); ok && method.Sel.Name == "Go" {
			return node.Args[0]
		}
	}
	return nil
}

// isSafeGoroutine reports whether a function defers suite.FailOnPanic, or only waits for other goroutines.
func isSafeGoroutine(function ast.Expr) bool {
	onlyWaits := true
	for node := range ast.Preorder(function) {
		if call, ok := node.(*ast.CallExpr); ok {
			name := types.ExprString(call.Fun)
			if strings.TrimPrefix(name, "suite.") == "FailOnPanic" {
				return true
			}
			onlyWaits = onlyWaits && (name == "close" || strings.HasSuffix(name, ".Wait"))
		}
	}
	_, isLiteral := function.(*ast.FuncLit)
	return isLiteral && onlyWaits
}

// A store refuses a malformed request before it looks at the context, and a transaction can have many of those.
func TestSlowRefusalsInOneTransactionAreNoHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := sends(func(*broken, *durable.Commit) { time.Sleep(2 * time.Minute) })
		malformed := model.Transaction{Requests: []any{durable.Commit{}, durable.Commit{}, durable.Commit{}}}
		var answer model.Answer
		refusals := suite.Case{Run: func(t suite.T, h suite.Harness) {
			answer = session.Ask(t.Context(), session.NewDatabase(t, h).Handle(), malformed)
		}}
		require.Empty(t, refusals.Try(t.Context(), slow.harness()).Failures)
		assert.Len(t, answer.Inner, len(malformed.Requests))
	})
}
