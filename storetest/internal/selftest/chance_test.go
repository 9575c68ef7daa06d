package selftest

import (
	"context"
	"flag"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/suite"
)

func setFlag(t *testing.T, name, value string) {
	t.Helper()
	before := flag.Lookup(name).Value.String()
	require.NoError(t, flag.Set(name, value))
	t.Cleanup(func() { _ = flag.Set(name, before) })
}

func TestLoggedSeedRepeatsAllHistoriesOnASlowStore(t *testing.T) {
	setFlag(t, "rapid.checks", "100")
	for _, name := range []string{inQueues, inTransactions} {
		synctest.Test(t, func(t *testing.T) {
			run := func(delay time.Duration) (requests []string, log string) {
				h := fault{call: func(ctx context.Context, _ *broken, req any, next next) (any, error) {
					time.Sleep(delay)
					requests = append(requests, model.Describe(req))
					return next(ctx, req)
				}}.harness()
				h.Rounds = 7
				v := caseNamed(t, name).Try(t.Context(), h)
				require.Empty(t, v.Failures)
				return requests, strings.Join(v.Log, "\n")
			}
			fast, log := run(0)
			setFlag(t, "rapid.seed", regexp.MustCompile(`-rapid.seed=(\d+)`).FindStringSubmatch(log)[1])
			slow, log := run(time.Minute)
			assert.Equal(t, fast, slow)
			assert.Contains(t, log, "ran 7 histories")
			assert.Contains(t, strings.Join(slow, ""), "of history 7.")
		})
	}
}

func TestFailingHistoryIsShortened(t *testing.T) {
	setFlag(t, "rapid.seed", "1")
	h := shows(func(head *durable.Head) { head.Fence++ }).harness()
	owners := caseNamed(t, inOwners)
	v := verdictOf(t, func(t suite.T) { owners.Run(struct{ suite.T }{t}, h) })
	assert.Contains(t, strings.Join(v.Log, "\n"), "a history of 1 steps that fails:\nstep 1: durable.CreateOwner")
}

func TestCasesOverlapOnlyIfTheHarnessAllowsIt(t *testing.T) {
	for _, parallel := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var running atomic.Int64
			var overlapped atomic.Bool
			cases := catalogue.Cases()
			for i, c := range cases {
				cases[i].Run = func(t suite.T, _ suite.Harness) {
					running.Add(1)
					defer running.Add(-1)
					time.Sleep(time.Second)
					if running.Load() > 1 {
						overlapped.Store(true)
						assert.False(t, c.Group == "kill" || c.String() == closesMidway, "it must run alone")
					}
					time.Sleep(time.Second)
				}
			}
			h := goodHarness()
			h.Parallel = parallel
			assert.Empty(t, verdictOf(t, func(t suite.T) { catalogue.RunAll(t, h, cases) }).Failures)
			assert.Equal(t, parallel, overlapped.Load())
		})
	}
}
