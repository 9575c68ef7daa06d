// Package backendtest has what the tests of the SQLite, Postgres and MongoDB stores share: which
// cases of package storetest they run, and ways to wait that work on a machine of any speed.
package backendtest

import (
	"slices"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/storetest"
)

// Features are the later features of the queue, which all built-in backends have. They are for Supports of a harness.
var Features = []rules.Feature{rules.KeysUntilEnded, rules.ClosingGivenUp}

// FixtureGroup has the JSON fixtures of package conformance, which make test runs on each database.
const FixtureGroup = "fixtures"

// OutageGroups are the groups whose cases cut connections or kill the server.
var OutageGroups = []string{"wire", "kill"}

// ConcurrentGroups have a test of their own, which make test runs, and CI under the race detector. That
// test must not be parallel: one case counts the goroutines of the process.
var ConcurrentGroups = []string{"concurrency", "transactions", "once", "handle"}

// RandomTransactions is the case that sends all kinds of requests inside of transactions.
const RandomTransactions = "random/transactions_follow_the_contract"

// FlowRequests is the case that starts, signals and cancels flows inside of transactions.
const FlowRequests = "flows/requests_commit_with_their_transaction"

// LimitRequests is the case that claims, completes and throttles jobs with named limits inside of transactions.
const LimitRequests = "limits/places_commit_with_their_transaction"

// Limit returns the count for a test that leaves something to chance: n, or four times as many under make thorough.
func Limit(n int) int {
	if tier.IsThorough() {
		return 4 * n
	}
	return n
}

// RunOtherGroups runs all groups but [FixtureGroup], [OutageGroups] and [ConcurrentGroups].
func RunOtherGroups(t *testing.T, h storetest.Harness) {
	t.Helper()
	withOwnTest := slices.Concat([]string{FixtureGroup}, OutageGroups, ConcurrentGroups)
	var groups []string
	for _, c := range storetest.Cases() {
		if !slices.Contains(withOwnTest, c.Group) {
			groups = append(groups, c.Group)
		}
	}
	storetest.RunGroups(t, h, groups...)
}

// RunCases runs groups, and cases given as group/name. An unknown name fails the test. Each backend runs the whole suite once, so
// a test of another way to open it names only what that way can affect.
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
