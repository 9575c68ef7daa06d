//go:build unix && releases

package upgrade

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var limitedBacklogs = []peer.Backlog{peer.KindLimited, peer.NamedLimited, peer.KeyLimited}

// Two processes of the release and two stores of this version compete for the same slots. Only the test ends leases, so it sees
// every lease beyond a limit, however the claims interleave.
func TestLimitsHoldAcrossVersions(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	program := releasedProgram(t)
	processes.AtEachPlace(t, func(t *testing.T, at processes.Place) {
		rounds := 9
		if at.Kind == "postgres" { // only some rounds overlap closely enough to show a missing lock
			rounds = 60
		}
		withPair(t, program, at, func(a pair) {
			withPair(t, program, at, func(b pair) {
				for _, backlog := range limitedBacklogs {
					limited{pair: a, backlog: backlog}.competeForSlots(rounds, a.older, a.newer, b.older, b.newer)
				}
			})
		})
	})
}

// recordSpread records jobs in two queues and with two keys. For each id, it returns the group whose slots the job shares.
func (l limited) recordSpread(name string, n int) (ids []string, groupOf map[string]string) {
	kind := trigger.Trigger{ID: string(l.backlog), Schema: []byte("true")}
	_, err := l.db.RegisterTriggers(l.Context(), trigger.RegisterTriggers{EventStore: kind.ID, Triggers: []trigger.Trigger{kind}})
	require.NoError(l, err)
	groupOf = map[string]string{}
	var jobs []occurrence.Record
	for i := range n {
		queue := fmt.Sprint("n", i%2)
		job := l.job(fmt.Sprint(queue, "/", name, "-", i), "")
		group := "all"
		switch l.backlog {
		case peer.KindLimited:
			group = queue
		case peer.KeyLimited:
			job.LimitKey = fmt.Sprint("key-", i/2%2)
			group = job.LimitKey
		}
		groupOf[job.IdempotencyID] = group
		jobs = append(jobs, job)
	}
	return l.record(jobs...), groupOf
}

func (l limited) competeForSlots(rounds int, peers ...peer.Peer) {
	_, groupOf := l.recordSpread("raced", 2*(rounds+1)*peer.Slots)
	full := map[string]int{}
	for _, group := range groupOf {
		full[group] = peer.Slots
	}
	var running []string
	for round := range rounds {
		if round < len(peers) { // each gets leases that the others must count, whoever wins the races
			alone := l.claimAtOnce("0s", peers[round])
			require.NotEmpty(l, alone, "%s, round %d", l.backlog, round)
			running = append(running, alone...)
		}
		// A claim that waits, as a worker's does, takes its locks in another way.
		running = append(running, l.claimAtOnce([]string{"20ms", "20ms", "0s"}[round%3], peers...)...)
		for _, by := range peers { // a claim that meets a lock may leave slots free
			running = append(running, l.claimAtOnce("0s", by)...)
		}
		taken := map[string]int{}
		for _, id := range running {
			taken[groupOf[id]]++
		}
		require.Equal(l, full, taken, "%s, round %d: %v", l.backlog, round, running)

		ended := 1 + round%peer.Slots
		l.do(peers[round%len(peers)], peer.Succeed, running[:ended]...)
		running = running[ended:]
	}
}

func (l limited) claimAtOnce(wait string, peers ...peer.Peer) []string {
	claimed := make([][]string, len(peers))
	var claiming sync.WaitGroup
	for i, by := range peers {
		claiming.Go(func() {
			var err error
			claimed[i], err = by.Do(l.Context(), peer.Compete, string(l.backlog), wait)
			assert.NoError(l, err, l.backlog)
		})
	}
	claiming.Wait()
	return slices.Concat(claimed...)
}

func TestPostponedJobsRunInTheOtherVersion(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	atPlaces(t, kindsToTest("sqlite", "postgres"), func(t *testing.T, at processes.Place) { // Postgres has claims of its own
		withPlans(t, at, func(p *plans) { // for its clock
			for _, backlog := range limitedBacklogs {
				l := limited{pair: p.pair, backlog: backlog}
				makeDue := func() { p.pass(2 * peer.Postponement) }
				l.handOverPostponed("by-old", p.older, p.newer, makeDue)
				l.handOverPostponed("by-new", p.newer, p.older, makeDue)
				l.handOverRequeued(func() { p.pass(time.Millisecond) })
			}
		})
	})
}

func (l limited) handOverPostponed(name string, first, second peer.Peer, makeDue func()) {
	verbs := []peer.Verb{peer.Postpone}
	if l.backlog != peer.KindLimited {
		verbs = append(verbs, peer.Throttle)
	}
	for _, verb := range verbs {
		why := fmt.Sprint(l.backlog, "-", verb, "-", name)
		ids, _ := l.recordSpread(why, 2*(peer.Slots+1))
		require.NotEmpty(l, l.do(first, verb), why)
		require.Empty(l, l.do(second, peer.RunAll), "%s: no job is due yet", why)
		makeDue()
		if verb == peer.Postpone { // a claim rewrites the jobs that have become due, also those that it leaves
			l.do(first, peer.Release, l.claimAtOnce("0s", first)...)
		}
		require.ElementsMatch(l, ids, l.do(second, peer.RunAll), why)
	}
}

// handOverRequeued leaves the release jobs whose due times are in the index of the ready ones, where it expects limit keys.
func (l limited) handOverRequeued(tick func()) {
	var ids []string
	for i := range 2 * (peer.Slots + 1) {
		ids = append(ids, l.record(l.job(fmt.Sprint("n0/requeued-", i), ""))...)
	}
	require.Len(l, l.do(l.newer, peer.Postpone), len(ids))
	queue := l.backlog.QueueOf("n0")
	for _, id := range ids {
		_, err := l.db.(occurrence.Waker).WakeOccurrence(l.Context(), occurrence.WakeOccurrence{Scope: queue, ID: occurrence.ID(queue, string(l.backlog), id)})
		require.NoError(l, err)
		tick()
	}
	ids = append(ids, l.record(l.job("n0/behind-the-requeued", ""))...)
	require.ElementsMatch(l, ids, l.do(l.older, peer.RunAll), l.backlog)
}
