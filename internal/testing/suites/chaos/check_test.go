package chaos

import (
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// finish lets the callers and runners end their work, and compares what is stored with what was
// acknowledged.
func (l *load) finish() {
	t := l.t
	t.Helper()
	l.isFinishing.Store(true)
	l.isRushing.Store(true) // ends the pauses
	var haveEnded atomic.Bool
	go func() {
		l.callers.Wait()
		haveEnded.Store(true)
	}()
	clusters.Await(t, "the last acknowledgments", haveEnded.Load)
	wanted := l.wanted()
	l.awaitRunners(wanted)
	l.halt()

	found := l.readMarks()
	found[commits] = l.readCommits()
	found[appends] = l.readEvents()
	found[charges] = l.provider.charged
	found[publications] = l.receiver.items()
	for _, k := range allKinds {
		assert.NotEmpty(t, wanted[k], k)
		assert.Empty(t, surplus(wanted[k], found[k]), "%s: -1 is lost, +1 is doubled or was never acknowledged", k)
		t.Logf("%d %s", len(wanted[k]), k)
	}
	violations, err := storeadmin.Verify(t.Context(), l.services[0].db.Store, nil)
	require.NoError(t, err)
	assert.Empty(t, violations)
}

// wanted returns the items of each kind that must have happened once.
func (l *load) wanted() map[kind][]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	wanted := maps.Clone(l.acknowledged)
	for _, id := range wanted[messages] {
		number, _ := strconv.Atoi(id)
		if l.form.hasJob(number) {
			wanted[jobs] = append(wanted[jobs], id)
		}
	}
	wanted[observations] = wanted[appends]
	for _, id := range wanted[commits] {
		number, _ := strconv.Atoi(id)
		k := effectOf(number)
		wanted[k] = append(wanted[k], id)
	}
	return wanted
}

// surplus returns by how much each item is found too often or too seldom, for up to 20 items.
func surplus(wanted, found []string) map[string]int {
	counts := map[string]int{}
	for _, id := range found {
		counts[id]++
	}
	for _, id := range wanted {
		counts[id]--
	}
	wrong := map[string]int{}
	for id, count := range counts {
		if count != 0 && len(wrong) < 20 {
			wrong[id] = count
		}
	}
	return wrong
}

// awaitRunners returns when the runners have nothing left to do. It waits for as long as they make progress.
func (l *load) awaitRunners(wanted map[kind][]string) {
	t := l.t
	t.Helper()
	db := l.services[0].db
	awaitZero := func(what string, left func() int) {
		for last := left(); last > 0; last = left() {
			clusters.Await(t, "the last "+strconv.Itoa(last)+" "+what, func() bool { return left() < last })
		}
	}
	awaitZero("calls of jobs", func() int { return len(wanted[jobs]) - l.progressSoFar()[jobs] })
	for number := range queueCount {
		for _, state := range []occurrence.State{occurrence.Waiting, occurrence.InProgress} {
			clusters.Await(t, "the end of all jobs", func() bool {
				page, err := db.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: namespace(number).Scope(), State: state, Limit: 1})
				return err == nil && len(page.Occurrences) == 0
			})
		}
	}
	for _, k := range []kind{jobs, transfers, observations} {
		awaitZero(string(k), func() int {
			count, err := db.Database().Collection(marksCollection).CountDocuments(t.Context(), bson.M{"kind": k})
			require.NoError(t, err)
			return len(wanted[k]) - int(count)
		})
	}
	awaitZero(string(publications), func() int { return len(wanted[publications]) - len(l.receiver.items()) })
	clusters.Await(t, "the receipts of all effects", func() bool {
		backlog, err := db.ReadBacklog(t.Context())
		return err == nil && len(backlog) == 0
	})
}

func (l *load) readMarks() map[kind][]string {
	cursor, err := l.services[0].db.Database().Collection(marksCollection).Find(l.t.Context(), bson.M{})
	require.NoError(l.t, err)
	var marks []mark
	require.NoError(l.t, cursor.All(l.t.Context(), &marks))
	found := map[kind][]string{}
	for _, m := range marks {
		found[m.Kind] = append(found[m.Kind], m.Item)
	}
	return found
}

// readCommits also checks that each commit is at the position that its caller was told.
func (l *load) readCommits() (found []string) {
	for owner, told := range l.positions {
		image, err := l.services[0].db.LoadOwner(l.t.Context(), durable.LoadOwner{Owner: owner})
		require.NoError(l.t, err)
		stored := map[uint64]string{}
		for _, event := range image.History {
			stored[event.Position] = l.decodeID(event.Payload.Bytes)
		}
		assert.Equal(l.t, told, stored, owner)
		found = slices.AppendSeq(found, maps.Values(stored))
	}
	return found
}

func (l *load) readEvents() (found []string) {
	for number := range sequenceCount {
		for event, err := range eventlog.Events(l.t.Context(), l.services[0].db, eventlog.ReadEvents{Sequence: eventlog.Log(namespace(number))}) {
			require.NoError(l.t, err)
			found = append(found, l.decodeID(event.Content))
		}
	}
	return found
}

func (l *load) decodeID(content []byte) (id string) {
	require.NoError(l.t, json.Unmarshal(content, &id))
	return id
}

func (l *load) logComplaints() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, text := range slices.Sorted(maps.Keys(l.complaints)) {
		l.t.Logf("%d times: %s", l.complaints[text], text)
	}
}
