package sqlsweep

import (
	"path"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

// A survival is the reason why no case finds some mutants.
type survival struct {
	reason   string
	patterns []string // of the mutants' names, for [path.Match]
}

var sqliteSurvivors = []survival{
	{"only the harness's Plant can make a position of over 32 bits", []string{"*.position: narrow"}},
	{"no case can append 2^31 events, or register constraints that often", []string{
		"sequences.next: narrow", "sequences.indexed: narrow", "events.number: narrow", "unique_values.number: narrow",
		"receipts.*_event: narrow",
	}},
	{"the values are hashes, or a lease of a few kilobytes", []string{
		"unique_values.index_key: narrow", "unique_values.value: narrow", "relay_leases.state: narrow",
	}},
	{"only an operator's own query reads the column, so no case can", []string{
		"parked_effects.parked_at: *", "parked_effects.reason: *",
	}},
	{"the values are short words or ids of the library", []string{
		"store.id: narrow", "owners.mode: narrow", "*receipts.outcome: narrow", "lanes.state: narrow", "jobs.id: narrow",
		"jobs.state: narrow",
	}},
	{"no statement compares or sorts the column", []string{
		"store.id: ignore *", "owners.mode: ignore *", "outbox.kind: ignore *", "outbox.receipt: ignore *",
		"outbox_receipts.effect: ignore *", "*receipts.outcome: ignore *", "triggers.name: ignore *",
		"receipts.sequence: ignore *", "events.correlation_id: ignore *", "events.causation_id: ignore *", "events.caused_by: ignore *",
	}},
	{"the values are in lower case and have no spaces", []string{"jobs.id: ignore *", "jobs.state: ignore *"}},
	{"event stores then share a lock or a counter, which still grows", []string{"event_stores.name: ignore *"}},
	{"the condition selects the same rows, or adds jobs that have ended", []string{
		"nextJobs SELECT jobs: shift state = 'waiting' to >=",
		"runningJobs SELECT jobs: shift state = 'claimed' to <=",
	}},
	{"the rule gets more records than it needs, and ignores them", []string{
		"findEffects SELECT outbox: drop id IN", "nextJobs SELECT jobs: limit + *",
		"runningJobs SELECT jobs: * event_store = $1*",
		"readLanes SELECT jobs: * event_store = $1*", "readLanes SELECT jobs: drop namespace = $3",
		"readLanes SELECT jobs: shift namespace = $3 *",
		"claimsOf* SELECT unique_values: * index_key = $4*", "claimsOfSource SELECT unique_values: * source = $5*",
		"claimsOfValue SELECT unique_values: * value = $5*", "readPage SELECT events: limit + *", "dueEffects SELECT outbox: limit + *",
	}},
	{"the claim also locks owners that are leased, and then passes over them", []string{
		"waitingOwners SELECT outbox: drop free_at *",
	}},
	{"the index of pending effects has this order, so no case can see another; each reversed term is found", []string{
		"waitingOwners SELECT outbox: drop the order of the window",
	}},
	{"the statement only takes a lock, which SQLite does not need", []string{"lockClaims SELECT store: leave out"}},
	{"each append then rebuilds the index, with the same result", []string{"writeEvents INSERT sequences: keep indexed"}},
	{"what stays behind is an empty row, or a gap in the numbers of jobs", []string{
		"addJob INSERT lanes: run outside", "lockEventStore INSERT event_stores: run outside",
		"RecordOccurrences UPDATE event_stores: run outside",
	}},
	{"the statement is the request's only change, and a failed commit is an unknown outcome", []string{
		"writePlan UPDATE inbox: run outside", "register INSERT event_definitions: run outside",
	}},
	{"the sequence still says that its index is out of date, so the next append rebuilds it", []string{
		"rebuildIndex DELETE unique_values: run outside",
	}},
	{"its table is rolled back, so the statement can't stay", []string{"createTables INSERT store: run outside"}},
	{"the claim also searches lanes in which nothing is due", []string{
		"readLanes SELECT jobs: * jobs.* = *", "readLanes SELECT jobs: drop jobs.due_at <= $4",
	}},
}

var postgresSurvivors = []survival{
	{"an owner that exists is only read, and the key decides between two new ones", []string{"CreateOwner: drop the lock of owners"}},
	{"claims then wait for each other's owners, which they check again under the owner's lock", []string{
		"ClaimEffects: drop the lock of store",
	}},
	{"the first statement only finds that the owner exists, which never changes", []string{
		"ReadHistory: drop the snapshot", "ReadPending: drop the snapshot",
	}},
	{"receipts are only added, so the reader sees the job with receipts that are at most a moment newer", []string{
		"ReadOccurrence: drop the snapshot",
	}},
	{"the row is looked up and inserted under a lock", []string{
		"history: drop the key", "inbox: drop the key", "outbox: drop the key", "outbox_receipts: drop the key", "jobs: drop the key",
		"events: drop the key", "unique_values: drop the key", "parked_effects: drop the key",
	}},
}

func matches(pattern string, m mutant) bool {
	isMatch, err := path.Match(pattern, m.name)
	return isMatch && err == nil
}

// reasonFor returns "" if the mutant must be found.
func reasonFor(survivors []survival, m mutant) string {
	for _, s := range survivors {
		if slices.ContainsFunc(s.patterns, func(pattern string) bool { return matches(pattern, m) }) {
			return s.reason
		}
	}
	return ""
}

func checkSurvivorsExist(t *testing.T, survivors []survival, all []mutant) {
	for _, s := range survivors {
		for _, pattern := range s.patterns {
			exists := slices.ContainsFunc(all, func(m mutant) bool { return matches(pattern, m) })
			assert.True(t, exists, "no mutant is named %q", pattern)
		}
	}
}
