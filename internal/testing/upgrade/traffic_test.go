//go:build unix && releases

package upgrade

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func peerDatabase(at processes.Place) peer.Database {
	addresses := map[string]string{
		"postgres": os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN"), "mongo": os.Getenv("COUNTERSIGN_TEST_MONGO_URI"),
	}
	return peer.Database{Kind: at.Kind, Address: addresses[at.Kind], Name: at.Name}
}

func do(t *testing.T, by peer.Peer, verb peer.Verb, ids ...string) []string {
	t.Helper()
	done, err := by.Do(t.Context(), verb, ids...)
	require.NoError(t, err, verb)
	return done
}

// startRelease returns a prepared process of a release.
func startRelease(t *testing.T, commit release.Commit, at processes.Place, name string) *peer.Process {
	process, err := releasedProgram(t, commit).Start(t, peerDatabase(at), name)
	require.NoError(t, err)
	do(t, process, peer.Prepare)
	return process
}

func newBook(t *testing.T) string { return filepath.Join(t.TempDir(), "book") }

// This version migrates a store under the traffic of the newest release, and takes over in a rolling deployment. A
// second one brings the release back, without a backup. Nothing is lost or doubled, and each key keeps its order.
func TestRollingUpgradeAndBack(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for _, name := range storesOf(release.Newest.Short()) {
		if name != sharded {
			t.Run(name, func(t *testing.T) { upgradeAndGoBack(t, newPlace(t, name)) })
		}
		// The release migrates this store first, and so sets up the fence.
		t.Run(name+" with a fence", func(t *testing.T) {
			tier.Thorough(t) // in CI, TestReleaseOpensTheStoresOfThisVersion lets both write through the fence
			upgradeAndGoBack(t, restore(t, fencedOut.Short(), name))
		})
	}
}

func upgradeAndGoBack(t *testing.T, at processes.Place) {
	book := newBook(t)
	// replace starts the traffic of a process, and stops that of another one after both have made progress.
	replace := func(leaving, coming peer.Peer) {
		do(t, coming, peer.StartTraffic, book)
		do(t, coming, peer.AwaitTraffic)
		do(t, leaving, peer.AwaitTraffic)
		do(t, leaving, peer.StopTraffic)
		do(t, coming, peer.AwaitTraffic)
	}
	older := startRelease(t, release.Newest, at, "old")
	beginWork(t, older, "upgrade")
	do(t, older, peer.StartTraffic, book)
	do(t, older, peer.AwaitTraffic)

	db := openForTest(t, at)
	do(t, older, peer.AwaitTraffic)
	newer, traffic := peer.Worker{DB: db, Name: "new"}, &peer.Traffic{DB: db, Name: "new"}
	do(t, newer, peer.Prepare)
	defer traffic.Do(t.Context(), peer.StopTraffic) //nolint:errcheck // only after a failure, before the store is closed
	replace(older, traffic)
	finishWork(t, newer, "upgrade")
	beginWork(t, newer, "return")

	restarted := startRelease(t, release.Newest, at, "restarted")
	replace(traffic, restarted)
	finishWork(t, restarted, "return")
	do(t, restarted, peer.StopTraffic)

	events := readBook(t, book)
	events.add(peer.Worked, do(t, restarted, peer.Work))
	events.add(peer.Published, do(t, restarted, peer.Publish))
	for _, name := range []string{"upgrade", "return"} {
		id := name + "/1"
		assert.ElementsMatch(t, []string{id, "after-" + id}, append(events.take(peer.Worked, name), events.take(peer.Worked, "after-"+name)...))
		assert.Equal(t, []string{id}, events.take(peer.Published, name))
	}
	assert.Equal(t, events[peer.Committed], events[peer.Worked], "jobs")
	assert.Equal(t, events[peer.Committed], events[peer.Published], "outbox messages")
	assert.Empty(t, do(t, restarted, peer.Verify))
	assert.Empty(t, do(t, newer, peer.Verify))
}

// The release can start on a store that this version has created, or has migrated from an older release.
func TestReleaseOpensTheStoresOfThisVersion(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	test := func(t *testing.T, at processes.Place) {
		newer := peer.Worker{DB: openForTest(t, at), Name: "new"}
		do(t, newer, peer.Prepare)
		beginWork(t, newer, "n0")
		older := startRelease(t, release.Newest, at, "old")
		finishWork(t, older, "n0")
		assert.ElementsMatch(t, []string{"n0/1", "after-n0/1"}, do(t, older, peer.Work))
		assert.Equal(t, []string{"n0/1"}, do(t, older, peer.Publish))
		assert.Empty(t, do(t, older, peer.Verify))
	}
	for _, kind := range processes.Kinds {
		t.Run(kind, func(t *testing.T) { test(t, newPlace(t, kind)) })
		t.Run(kind+" with a fence", func(t *testing.T) { test(t, restore(t, fencedOut.Short(), kind)) })
	}
}

// The release finds the owners that this version has given a data subject.
func TestReleaseErasesAnOwnerThatThisVersionHasDeclared(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	const subject, owner = "customer-7", "account"
	at := newPlace(t, "sqlite")
	db := openForTest(t, at)
	_, err := db.CommitOwner(t.Context(), durable.Commit{
		Owner: owner, Create: true, Inbox: durable.Inbox{ID: "opened"}, State: durable.Append(payload),
		Label: &durable.OwnerLabel{DataSubject: subject},
	})
	require.NoError(t, err)

	older := startRelease(t, release.Newest, at, "old")
	do(t, older, peer.Retain)
	do(t, older, peer.Erase, subject)
	image, err := durable.Recover(t.Context(), db, owner)
	require.NoError(t, err)
	assert.True(t, image.Erased)
	checkRecords(t, db)
}

// beginWork writes a record of each kind in a namespace, and leaves a flow and a delivery unfinished.
func beginWork(t *testing.T, by peer.Peer, namespace string) {
	id := namespace + "/1"
	for _, verb := range peer.Writes {
		require.Equal(t, []string{id}, do(t, by, verb, id), verb)
	}
	require.Equal(t, []string{"reserve " + id}, do(t, by, peer.StartFlow, id))
}

// finishWork checks that another process knows the records of [beginWork], and repeats no step of its flow.
func finishWork(t *testing.T, by peer.Peer, namespace string) {
	id := namespace + "/1"
	for _, verb := range peer.Writes {
		assert.Empty(t, do(t, by, verb, id), verb)
	}
	do(t, by, peer.Finish, id)
	assert.Equal(t, []string{"ship " + id}, do(t, by, peer.SignalFlow, id))
}

// bookedEvents has the ids of each event in their order, by their folder: for traffic, that is a writer of a process.
type bookedEvents map[string]map[string][]string

func (b bookedEvents) add(event string, ids []string) {
	for _, id := range ids {
		b[event][path.Dir(id)] = append(b[event][path.Dir(id)], id)
	}
}

func (b bookedEvents) take(event, folder string) []string {
	defer delete(b[event], folder)
	return b[event][folder]
}

// readBook also checks that each process has had each kind of event.
func readBook(t *testing.T, book string) bookedEvents {
	text, err := os.ReadFile(book)
	require.NoError(t, err)
	events := bookedEvents{peer.Committed: {}, peer.Worked: {}, peer.Published: {}}
	counts := map[string]int{}
	for line := range strings.Lines(string(text)) {
		var event, id, process string
		_, err := fmt.Sscan(line, &event, &id, &process)
		require.NoError(t, err)
		events.add(event, []string{id})
		counts[process+" "+event]++
	}
	assert.Len(t, counts, 3*len(events), "%v", counts)
	return events
}
