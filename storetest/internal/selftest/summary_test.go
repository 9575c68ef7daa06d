package selftest

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/crashes"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// summaryOf runs some cases, and returns the summary or "".
func summaryOf(t *testing.T, h suite.Harness, names ...string) string {
	t.Helper()
	var cases []suite.Case
	for _, name := range names {
		cases = append(cases, caseNamed(t, name))
	}
	v := verdictOf(t, func(t suite.T) { catalogue.RunAll(t, h, cases) })
	require.Empty(t, v.Failures)
	_, text, _ := strings.Cut(strings.Join(v.Log, "\n"), "storetest: ")
	return text
}

func TestSummaryNamesWhatIsMissingAndTheRemedy(t *testing.T) {
	h := narrowTo(fault{}, onlyOwners)
	h.Plant = nil
	assert.Equal(t, `of the 4 cases of test/case, 3 were not run and 1 ran only in part.
    Set Plant of the harness to run 2 cases (recover).
    For occurrence (jobs), implement trigger.Store, occurrence.Queue.
    For occurrence (listing, retrying and cancelling jobs), implement trigger.Store, occurrence.Queue, occurrence.Operations.
    For occurrence (schedules), implement trigger.Store, occurrence.Queue, occurrence.Schedules.
    For once and idempotency (messages and HTTP requests), implement store.Transactor, once.Tx of its transactions.
    The packages app and ops need all of store.Backend, and flow needs package engine, which provides every interface on top of a driver.
    With -v, the subtest suite/not_implemented lists the cases.`,
		summaryOf(t, h, "recover/greatest_positions_are_exact", "recover/corrupt_images_are_refused", "queues/queues_take_turns", "fixtures/atomic_crash_boundary"))
	assert.Empty(t, summaryOf(t, h, inOwners))
}

func TestSummaryOfAWholeRunSaysWhatIsProved(t *testing.T) {
	h := narrowTo(fault{}, onlyOwners)
	h.Rounds = 1
	summary := func(h suite.Harness) string {
		v := verdictOf(t, func(t suite.T) { catalogue.RunAll(t, h, catalogue.Cases()) })
		_, text, _ := strings.Cut(strings.Join(v.Log, "\n"), "storetest: of the")
		require.NotEmpty(t, text)
		return text
	}
	text := summary(h)
	assert.Regexp(t, `Proved: the backend has passed \d\d cases for durable.Store. Of these, 4 replay JSON fixtures.`, text)
	assert.Contains(t, text, "You can use it with: durable (owners).\n")
	assert.Contains(t, text, "For receipt (receipts without events), implement receipt.Store.")
	assert.Regexp(t, `Not proved: that a crash before a commit .* call storetest.CrashLadder`, text)
	assert.Contains(t, text, "Not proved if the store derives or detaches its contexts")
	assert.Contains(t, text, "Not proved: that a request fails if one of its statements fails.")
	assert.NotContains(t, text, "No job was run", "it has no queue")
	assert.NotContains(t, text, "Set WriteRow", "that would not help without transactions")

	h.Plant = func(context.Context, suite.Backend, durable.Image) error { return nil } // it writes nothing, so its cases fail
	assert.NotContains(t, summary(h), "Proved")
}

func TestSummarySaysIfTheMainPromiseWasNotTested(t *testing.T) {
	const ended = "rows/stay_whole_if_the_server_ends_once_do"
	h := goodHarness()
	h.Endings = nil
	assert.Contains(t, summaryOf(t, h, ended), "The main promise was not tested for transactions that the server ends")
	h.WriteRow, h.CountRows = nil, nil
	text := summaryOf(t, h, ended)
	assert.Contains(t, text, "The main promise was not tested: that a user's rows and the answer are committed together, or neither of them.")
	assert.Contains(t, text, "Set WriteRow and CountRows of the harness")
}

func TestSummaryNamesOptionsThatTheOpenerIgnores(t *testing.T) {
	const personal = "results/personal_data"
	passing := func(change func(b suite.Backend) suite.Backend, o func(suite.OpenOptions) suite.OpenOptions) suite.Harness {
		return suite.Harness{New: func(t suite.T) suite.Opener {
			open := memoryHarness().New(t)
			return func(ctx context.Context, all suite.OpenOptions) (suite.Backend, error) {
				b, err := open(ctx, o(all))
				return change(b), err
			}
		}}
	}
	same := func(b suite.Backend) suite.Backend { return b }
	text := summaryOf(t, passing(same, func(o suite.OpenOptions) suite.OpenOptions { return suite.OpenOptions{Clock: o.Clock} }), personal)
	assert.Contains(t, text, "The opener ignores OpenOptions.Keys. Pass it on to the store to run "+personal)
	assert.Contains(t, text, "The opener ignores OpenOptions.Telemetry.")
	assert.Empty(t, summaryOf(t, memoryHarness(), personal))

	// This backend stores traces, and has no method that says so.
	hiding := func(b suite.Backend) suite.Backend {
		return struct {
			Closer
			store.Backend
		}{b, b.(store.Backend)}
	}
	assert.Empty(t, summaryOf(t, passing(hiding, func(o suite.OpenOptions) suite.OpenOptions { return o }), personal))
}

func TestSummaryIsPrintedWithoutVerboseAndCasesAreSkipped(t *testing.T) {
	const variable = "COUNTERSIGN_TEST_SUMMARY_CHILD"
	if os.Getenv(variable) != "" {
		catalogue.RunGroups(t, memoryHarness(), "recover")
		return
	}
	output := func(flags ...string) string {
		// A file, because with a pipe the summary would also go to the terminal of whoever runs this test.
		file, err := os.Create(filepath.Join(t.TempDir(), "output"))
		require.NoError(t, err)
		defer file.Close()
		child := exec.CommandContext(t.Context(), os.Args[0], append(flags, "-test.run="+crashes.OnlyTest(t.Name()))...)
		child.Env = append(os.Environ(), variable+"=1")
		child.Stdout = file
		require.NoError(t, child.Run())
		printed, err := os.ReadFile(file.Name())
		require.NoError(t, err)
		return string(printed)
	}
	assert.Contains(t, output(), "Set Plant of the harness to run 2 cases (recover).")
	verbose := output("-test.v")
	assert.Equal(t, 1, strings.Count(verbose, "Set Plant of the harness"))
	assert.Contains(t, verbose, "--- SKIP: "+t.Name()+"/recover/corrupt_images_are_refused")
	assert.Contains(t, verbose, "missing: Plant of the harness; not run: recover")
}

func TestSummarySaysIfAQueueHasRunNoJob(t *testing.T) {
	const turns = "queues/queues_take_turns"
	assert.Contains(t, summaryOf(t, narrowTo(fault{}, onlyQueue), turns), "No job was run")
	assert.NotContains(t, summaryOf(t, narrowTo(fault{}, onlyOwners), turns), "No job was run")
	assert.Contains(t, summaryOf(t, narrowTo(fault{}, onlyOwners), rowsOfDo), "once.Tx of its transactions")
}

// Such a loop can't know the needs that were added after it was written.
func TestLoopOverCasesNeedsNoHooksForRows(t *testing.T) {
	h := suite.Harness{New: goodHarness().New}
	for _, c := range catalogue.Cases() {
		if slices.Contains(c.Needs, suite.NeedRows) {
			v := c.Try(t.Context(), h)
			assert.Empty(t, v.Failures, c)
			assert.Contains(t, strings.Join(v.Log, "\n"), "not run; missing: "+suite.NeedRows, c)
		}
	}
}

func TestSummarySaysWhetherReceiptsWereTestedWithEvents(t *testing.T) {
	summary := func(adapter suite.Backend) string {
		h := narrowTo(fault{}, adapter)
		h.Rounds = 1
		h.Wire = false
		v := verdictOf(t, func(t suite.T) { catalogue.RunAll(t, h, catalogue.Cases()) })
		require.Empty(t, v.Failures)
		return strings.Join(v.Log, "\n")
	}
	text := summary(onlyReceipts)
	assert.Contains(t, text, "cases for receipt.Store (without events).")
	assert.Contains(t, text, "The main promise of receipts was not tested")
	assert.Contains(t, text, "the 8 methods of eventlog.Store")

	if !tier.IsThorough() {
		return
	}
	text = summary(struct {
		Closer
		Events
		Receipts
	}{})
	assert.Contains(t, text, "Receipts were tested together with their events.")
	assert.NotContains(t, text, "The main promise of receipts")
}
