package conformance

import (
	"io"
	"log"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
)

func TestMain(m *testing.M) {
	log.SetOutput(io.Discard) // cases provoke warnings
	os.Exit(m.Run())
}

// leftOut has the cases that can't pass through a client, each with the difference that the network interface has on purpose.
var leftOut = map[string]string{
	"transactions/do_not_wait_for_themselves":                "transactions stay embedded, so a server can't know that its caller has one open",
	"operations/unfinished_work_is_found_without_its_runner": "the server ticks the schedules for each claim, so none stays forgotten",
}

// checksFirst has the cases in which a backend answers a malformed request with its effect's receipt. The network interface checks
// the whole request first, so the bare client leaves them out. The completed client passes them by reading the receipt.
var checksFirst = []string{"random/events_follow_the_contract", "values/malformed_requests_are_refused"}

const losesEachMessage = "wire/each_message_of_a_request_lost"

// countsMessages has the cases whose proxy takes each write for a request that gets a reply. That does not hold for the frames of
// HTTP/2, so they are left out over gRPC.
var countsMessages = []string{losesEachMessage, "wire/network_that_goes_down", "wire/faults_at_random"}

// shortForm has the cases that CI runs where it does not run them all.
var shortForm = []string{
	"random/queues_follow_the_contract",
	"random/events_follow_the_contract",
	"values/contents_come_back_byte_by_byte",
	"queues/waiting_workers_are_woken",
	"queues/cancelled_job_is_told_and_does_not_overlap",
	"limits/throttled_job_pauses_its_key",
}

// applies reports whether a case is about jobs, events or receipts. Flows stay embedded, and the harness has no hooks to kill a
// server, to write a user's rows or to fail a commit.
func applies(c storetest.Case) bool {
	lacking := []storetest.Need{storetest.NeedFlows, storetest.NeedKill, storetest.NeedRows, storetest.NeedFaults}
	isLacking := func(need storetest.Need) bool { return slices.Contains(lacking, need) }
	isRemote := func(need storetest.Need) bool {
		return slices.ContainsFunc([]string{"trigger.", "occurrence.", "eventlog.Store", "receipt."}, func(name string) bool {
			return strings.Contains(string(need), name)
		})
	}
	if slices.ContainsFunc(c.Needs, isLacking) || leftOut[c.String()] != "" {
		return false
	}
	return c.Needs == nil || slices.ContainsFunc(c.Needs, isRemote)
}

func casesWhere(isWanted func(storetest.Case) bool) []storetest.Case {
	return slices.DeleteFunc(storetest.Cases(), func(c storetest.Case) bool { return !applies(c) || !isWanted(c) })
}

func TestNamedCasesExist(t *testing.T) {
	var names []string
	for _, c := range storetest.Cases() {
		names = append(names, c.String())
	}
	assert.Subset(t, names, slices.Concat(slices.Collect(maps.Keys(leftOut)), checksFirst, countsMessages))
	assert.Len(t, casesWhere(isInShortForm), len(shortForm))
}

func isInShortForm(c storetest.Case) bool { return slices.Contains(shortForm, c.String()) }

// cutsConnections reports whether a case needs all its requests to go over the wire.
func cutsConnections(c storetest.Case) bool { return slices.Contains(c.Needs, storetest.NeedWire) }

// protocolsToTest returns the protocols for the whole suite. Make thorough adds the default, which only encodes differently.
func protocolsToTest() []protocol {
	if tier.IsThorough() {
		return []protocol{overGRPC, overJSON, overDefault}
	}
	return []protocol{overGRPC, overJSON}
}

// The client alone is a backend with triggers, a queue and receipts. These cases also cut its connections.
func TestBareClientConforms(t *testing.T) {
	for _, p := range protocolsToTest() {
		t.Run(p.name, func(t *testing.T) {
			if p.options.GRPC {
				tier.Thorough(t) // CI has the cases over gRPC in TestCompletedClientConforms
			}
			s := setup{protocol: p, isBare: true, rounds: 5}
			omitted := checksFirst
			if p.options.GRPC {
				omitted = slices.Concat(checksFirst, countsMessages)
			}
			cases := casesWhere(func(c storetest.Case) bool { return !slices.Contains(omitted, c.String()) })
			runCases(t, s, cases, least{cases: 55, calls: 2_500})
		})
	}
}

// With the store's other methods beside it, the client also passes the cases on events, operators and schedules.
func TestCompletedClientConforms(t *testing.T) {
	for _, p := range protocolsToTest() {
		t.Run(p.name, func(t *testing.T) {
			if !p.options.GRPC && !tier.IsThorough() {
				runCases(t, setup{protocol: p, rounds: 2}, casesWhere(isInShortForm), least{cases: len(shortForm), calls: 150})
				return
			}
			cases := casesWhere(func(c storetest.Case) bool { return !cutsConnections(c) })
			runCases(t, setup{protocol: p, rounds: 10}, cases, least{cases: 95, calls: 4_000, hasEachMethod: true})
		})
	}
}

// least is what must go over the wire, so that a run can't pass because its cases are skipped or reach the store directly.
type least struct {
	cases, calls  int
	hasEachMethod bool
}

func runCases(t *testing.T, s setup, cases []storetest.Case, want least) {
	var all tally
	var selected, withCalls int
	for _, c := range cases {
		t.Run(c.String(), func(t *testing.T) {
			selected++
			var calls tally
			c.Run(t, s.harness(c, &calls))
			counts := calls.counts()
			if len(counts) == 0 {
				t.Skip("the case makes no call that the client has")
			}
			withCalls++
			for method, n := range counts {
				all.add(method, n)
			}
		})
	}
	if selected < len(cases) { // by the flag -run
		return
	}
	if want.hasEachMethod {
		runBeyondTheSuite(t, s.protocol, &all)
	}
	counts := all.counts()
	total := 0
	for _, n := range counts {
		total += n
	}
	t.Logf("%d cases have made %d calls: %v", withCalls, total, counts)
	assert.GreaterOrEqual(t, withCalls, want.cases, "cases that have called a server")
	assert.GreaterOrEqual(t, total, want.calls, "calls")
	if want.hasEachMethod {
		for i := range methods.Len() {
			name := string(methods.Get(i).Name())
			if name != "RecordOccurrence" { // the Go client sends each record as a batch
				assert.Positive(t, counts[name], name)
			}
		}
	}
}
