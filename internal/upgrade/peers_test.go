//go:build unix && releases

package upgrade

import (
	"fmt"
	"math"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// manyTenants is more than a claim polls one by one. So this version depends on the release's
// entries in the wake indexes.
const manyTenants = 34

// A pair is a process of the release and a worker of this version on one database.
type pair struct {
	*testing.T
	db           processes.Database
	older, newer peer.Peer
}

// Both versions get the same messages, commits, appends, jobs and deliveries, and finish each other's work.
func TestSameRecordsComeToBothVersions(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	program := releasedProgram(t)
	processes.AtEachPlace(t, func(t *testing.T, at processes.Place) {
		withPair(t, program, at, func(p pair) {
			p.do(p.older, peer.Prepare)
			if slices.Contains(kindsToTest("sqlite"), at.Kind) { // TestLimitsHoldAcrossVersions has the locks of each database
				p.limitBesideTheRelease(at)
			}
			p.keepDataSubjects()
			p.keepFactsOfAttempts()
			p.keepFailuresOfAStep()
			p.deleteErrorsOfCalls()
			p.writeTheSame()
			p.finishDeliveries()
			p.tellDeliveriesOfTheRelease()
			p.replayLettersOfTheRelease()
			p.handOverFlows("a", p.older, p.newer)
			p.handOverFlows("b", p.newer, p.older)
			p.runLaterKindsOfRecords()
			p.eraseBesideTheRelease()
			p.keepOrigins()
			p.keepLimitsOfATenant()
			p.findJobsOfTheRelease()
			p.tickSchedulesOfTheRelease(at)
			p.listProcessesBesideTheRelease()
			p.pruneBesideTheRelease()
			p.pruneFamiliesBesideTheRelease()
			checkIndexes(t, p.db)
		})
	})
}

func peerDatabase(at processes.Place) peer.Database {
	addresses := map[string]string{"postgres": os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN"), "mongo": os.Getenv("COUNTERSIGN_TEST_MONGO_URI")}
	return peer.Database{Kind: at.Kind, Address: addresses[at.Kind], Name: at.Name}
}

func withPair(t *testing.T, program peer.Program, at processes.Place, f func(pair)) {
	older, err := program.Start(t, peerDatabase(at), "old")
	require.NoError(t, err)
	db, err := at.Open(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	f(pair{T: t, db: db, older: older, newer: peer.Worker{DB: db, Name: "new", Fingerprint: durable.FingerprintPayload}})
}

func (p pair) do(by peer.Peer, verb peer.Verb, ids ...string) []string {
	p.Helper()
	done, err := by.Do(p.Context(), verb, ids...)
	require.NoError(p, err, verb)
	return done
}

// race returns what both have done, at the same time.
func (p pair) race(verb peer.Verb, ids ...string) []string {
	var done [2][]string
	var running sync.WaitGroup
	for i, by := range []peer.Peer{p.older, p.newer} {
		running.Go(func() {
			var err error
			done[i], err = by.Do(p.Context(), verb, ids...)
			assert.NoError(p, err, verb)
		})
	}
	running.Wait()
	return slices.Concat(done[:]...)
}

// collect repeats a step until it has returned as many ids as are wanted. A retry can take some seconds.
func (p pair) collect(wanted []string, step func() []string) {
	p.Helper()
	found := step()
	for began := time.Now(); len(found) < len(wanted) && !p.Failed(); time.Sleep(20 * time.Millisecond) {
		require.Less(p, time.Since(began), processes.Patience, "only %v of %v", found, wanted)
		found = append(found, step()...)
	}
	require.ElementsMatch(p, wanted, found)
}

func (p pair) writeTheSame() {
	ofOlder := peer.IDs("old", 2)
	ofNewer := peer.IDs("new", 2)
	raced := peer.IDs("raced", 8)
	for _, verb := range peer.Writes {
		assert.Equal(p, ofOlder, p.do(p.older, verb, ofOlder...), verb)
		assert.Equal(p, ofNewer, p.do(p.newer, verb, ofNewer...), verb)
		assert.Empty(p, p.do(p.older, verb, ofNewer...), verb)
		assert.Empty(p, p.do(p.newer, verb, ofOlder...), verb)
		assert.ElementsMatch(p, raced, p.race(verb, raced...), verb)
	}
	all := slices.Concat(ofOlder, ofNewer, raced)
	p.collect(all, func() []string { return p.race(peer.Publish) })
	p.collect(slices.Concat(all, peer.Prefixed("after-", all)), func() []string { return p.race(peer.Work) })
}

func (p pair) finishDeliveries() {
	p.do(p.older, peer.Finish, "n0/new")
	p.do(p.newer, peer.Finish, peer.IDs("old", 2)...)
	p.do(p.newer, peer.Finish, peer.IDs("raced", 8)...)
	waiting, err := p.db.ListEvidence(p.Context(), ack.ListEvidence{Waiting: true})
	require.NoError(p, err)
	require.Len(p, waiting.Records, 1)
	assert.Equal(p, "n1/new", waiting.Records[0].Key)
}

// tellDeliveriesOfTheRelease shows a delivery that the release has finished, and one whose record it has written again.
func (p pair) tellDeliveriesOfTheRelease() {
	p.do(p.older, peer.Admit, "n0/old")
	for _, key := range []string{"n0/new", "n0/old"} {
		story, err := ops.Show(p.Context(), p.db, countersign.NewSubject(countersign.DeliverySubject, key), ops.ShowOptions{})
		require.NoError(p, err)
		told := fmt.Sprint(story.Entries)
		assert.Contains(p, told, "the local state has committed the evidence as row")
		assert.NotContains(p, told, "at an unknown time")
	}
}

// handOverFlows lets one version begin steps, calls, debounced jobs and outbox messages, and the other one go on with them.
func (p pair) handOverFlows(name string, first, second peer.Peer) {
	for _, failing := range []string{"charge", "ship"} {
		order := name + "/" + failing
		p.do(first, peer.Order, order)
		assert.Equal(p, []string{"reserve " + order, "charge " + order}, p.do(first, peer.Run, failing))
		p.collect([]string{"ship " + order}, func() []string { return p.do(second, peer.Run) })
	}

	ids := []string{name + "/1", name + "/2", name + "/3"}
	p.do(first, peer.Debounce, ids[0])
	p.do(second, peer.Debounce, ids[1])
	assert.Equal(p, []string{"reindex " + ids[1]}, p.do(first, peer.Run))

	p.do(first, peer.Send, ids[:2]...)
	p.do(second, peer.Send, ids[1:]...)
	assert.Equal(p, ids, p.do(second, peer.Publish))
}

// runLaterKindsOfRecords lets the release run jobs that this version has recorded in bulk, or with a lasting key.
func (p pair) runLaterKindsOfRecords() {
	reindex := occurrence.Define[string]("reindex", occurrence.JobOptions{})
	o := occurrence.RecordOptions{Scope: countersign.Application("flows")}
	_, err := reindex.RecordAll(p.Context(), p.db, []string{"a", "b"}, &o)
	require.NoError(p, err)
	o.UniqueKey, o.UntilEnded = "until ended", true
	for _, want := range [][]string{{"reindex a", "reindex b", "reindex c"}, {"reindex c"}} { // the release's completion frees the key
		_, err = reindex.Record(p.Context(), p.db, "c", &o)
		require.NoError(p, err)
		assert.Equal(p, want, p.do(p.older, peer.Run))
	}
}

func (p pair) findJobsOfTheRelease() {
	spread := peer.IDs("spread", manyTenants)
	p.do(p.older, peer.Record, spread...)
	p.collect(spread, func() []string { return p.do(p.newer, peer.Work) })

	indexed := slices.Concat(peer.IDs("first", 3), peer.IDs("second", 3))
	p.do(p.newer, peer.Record, indexed...)
	assert.ElementsMatch(p, indexed, p.do(p.older, peer.Work))
	assert.Empty(p, p.do(p.newer, peer.Work))
}

func (p pair) tickSchedulesOfTheRelease(at processes.Place) {
	ids := peer.IDs("s", manyTenants)
	p.do(p.newer, peer.Schedule, ids[:4]...)
	p.do(p.older, peer.Schedule, ids[2:]...)
	clock := newClock(time.Now().Add(2 * time.Hour))
	use(p.T, at, clock, func(later processes.Database) {
		p.collect(peer.Prefixed("tick-", ids), func() []string {
			_, err := later.TickSchedules(p.Context(), countersign.Scope{EventStore: peer.EventStore})
			require.NoError(p, err)
			return p.do(peer.Worker{DB: later, Name: "later"}, peer.Work)
		})
	})
}

// checkIndexes compares each index with its table. On MongoDB each version computes the entries that it knows, and
// chooses the collection of a table by the number of its indexes.
func checkIndexes(t *testing.T, db processes.Database) {
	lowest := map[driver.Type]any{driver.Integer: int64(math.MinInt64), driver.Text: "", driver.Bytes: []byte{}}
	for _, table := range engine.Tables() {
		for _, index := range table.Indexes {
			var wanted [][]any
			for row, err := range engine.Rows(t.Context(), processes.EngineOf(db), table) {
				require.NoError(t, err)
				lacksValue := slices.ContainsFunc(index.Columns, func(c int) bool { return row[c] == nil })
				if !lacksValue && (index.Without == 0 || row[index.Without] == nil) {
					wanted = append(wanted, row)
				}
			}
			all := driver.Read{
				Query:   &driver.Query{Table: table, Index: index, After: 1},
				LookUps: driver.Rows{Width: 1, Values: []any{lowest[table.Columns[index.Columns[0]].Type]}},
			}
			require.NoError(t, engine.DriverOf(processes.EngineOf(db)).Read(t.Context(), &all))
			assert.ElementsMatch(t, wanted, slices.Collect(slices.Chunk(all.Found.Values, len(table.Columns))), index.Name)
		}
	}
}
