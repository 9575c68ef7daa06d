// Package backendtest has what the tests of the SQLite, Postgres and MongoDB stores share: which
// cases of package storetest they run, and ways to wait that work on a machine of any speed.
package backendtest

import (
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/countersign/countersign/storetest"
)

// OutageGroups are the groups whose cases cut connections or kill the server.
var OutageGroups = []string{"wire", "kill"}

// ConcurrentGroups have a test of their own, which make race runs under the race detector. That
// test must not be parallel: one case counts the goroutines of the process.
var ConcurrentGroups = []string{"concurrency", "transactions", "once", "handle"}

// RandomTransactions is the case that sends all kinds of requests inside of transactions.
const RandomTransactions = "random/transactions_follow_the_contract"

// FlowRequests is the case that starts, signals and cancels flows inside of transactions.
const FlowRequests = "flows/requests_commit_with_their_transaction"

// LimitRequests is the case that claims, completes and throttles jobs with named limits inside of transactions.
const LimitRequests = "limits/places_commit_with_their_transaction"

func isThorough() bool { return os.Getenv("COUNTERSIGN_TEST_THOROUGH") == "1" }

// Limit returns n as a count for package storetest. Under make thorough it returns 0, which means
// the full count.
func Limit(n int) int {
	if isThorough() {
		return 0
	}
	return n
}

// RunOtherGroups runs all groups but [OutageGroups] and [ConcurrentGroups].
func RunOtherGroups(t *testing.T, h storetest.Harness) {
	t.Helper()
	var groups []string
	for _, c := range storetest.Cases() {
		if !slices.Contains(OutageGroups, c.Group) && !slices.Contains(ConcurrentGroups, c.Group) {
			groups = append(groups, c.Group)
		}
	}
	storetest.RunGroups(t, h, groups...)
}

// RunMode tests another way to open a store. It runs what this mode changes: groups, and cases
// given as group/name. An unknown name fails the test. Under make thorough it runs the whole
// suite, so t must not be parallel.
func RunMode(t *testing.T, h storetest.Harness, changed ...string) {
	t.Helper()
	if isThorough() {
		storetest.Run(t, h)
		return
	}
	RunCases(t, h, changed...)
}

// ofOwnTransactions are the cases about how a store begins and commits a transaction: with a bad context, inside of another one, or
// with a fault that a test has asked for.
var ofOwnTransactions = []string{
	"handle/calls_that_can_not_be_carried_out_leave_no_trace",
	"transactions/do_not_wait_for_themselves",
	"transactions/say_what_became_of_their_commit",
}

// RunInCallersTx is [RunMode] for a harness whose Atomically begins a transaction of the caller's, so that the store has no say in that.
func RunInCallersTx(t *testing.T, h storetest.Harness, changed ...string) {
	t.Helper()
	if isThorough() {
		changed = nil
		for _, c := range storetest.Cases() {
			switch {
			case slices.Contains(ofOwnTransactions, c.String()):
			case c.Group == "handle" || c.Group == "transactions":
				changed = append(changed, c.String())
			case !slices.Contains(changed, c.Group):
				changed = append(changed, c.Group)
			}
		}
	}
	RunCases(t, h, changed...)
}

// SkipRareMode skips the test of a mode that few users have, except under make thorough.
func SkipRareMode(t *testing.T) {
	t.Helper()
	if !isThorough() {
		t.Skip("only make thorough runs this rare mode")
	}
}

// RunCases runs groups, and cases given as group/name. An unknown name fails the test.
func RunCases(t *testing.T, h storetest.Harness, names ...string) {
	t.Helper()
	cases := storetest.Cases()
	var groups []string
	for _, name := range names {
		at := slices.IndexFunc(cases, func(c storetest.Case) bool { return c.String() == name })
		if at < 0 {
			groups = append(groups, name)
			continue
		}
		t.Run(name, func(t *testing.T) { cases[at].Run(t, h) })
	}
	if len(groups) > 0 {
		storetest.RunGroups(t, h, groups...)
	}
}

// OneIn returns a function that reports true for one call in n, at random with a fixed seed. It is
// safe for concurrent use.
func OneIn(t testing.TB, n int) func() bool {
	t.Helper()
	const seed = 1
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	var mu sync.Mutex
	return func() bool {
		mu.Lock()
		defer mu.Unlock()
		return random.IntN(n) == 0
	}
}
