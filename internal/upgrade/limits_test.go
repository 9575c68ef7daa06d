//go:build unix && releases

package upgrade

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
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

// longBacklog is more than a claim reads of a trigger at first.
const longBacklog = 120

// Beside the release, the usual tests have a short backlog. COUNTERSIGN_TEST_BACKLOG sets another length here.
func TestRollbackWithManyJobsBehindLimits(t *testing.T) {
	tier.Thorough(t)
	jobs, err := strconv.Atoi(cmp.Or(os.Getenv("COUNTERSIGN_TEST_BACKLOG"), "500"))
	require.NoError(t, err)
	program := releasedProgram(t)
	atPlaces(t, []string{"sqlite"}, func(t *testing.T, at processes.Place) { // the engine decides what a claim skips
		withPair(t, program, at, func(p pair) { p.limit("rollback", manyTenants).rollBack(at, jobs) })
	})
}

// limitBesideTheRelease shows that the release loses and strands no job of a named limit, and leaves no place taken.
func (p pair) limitBesideTheRelease(at processes.Place) {
	scopes := []int{manyTenants}
	if at.Kind == "sqlite" && tier.IsThorough() { // claims in a small scope read no index that those in a large one don't
		scopes = append(scopes, 2)
	}
	length := longBacklog
	if at.Kind == "mongo" { // its claims take longest, and each gets one job of a key
		length = manyTenants + 6
	}
	for _, queues := range scopes {
		p.limit("rollback", queues).rollBack(at, length)
		both := p.limit("both", queues)
		both.freePlaces()
		both.cancelRunningJob()
		both.takeOverLeases()
		both.workSideBySide(length)
	}
	single := p.limit("single", 1)
	single.eraseKeysInTheRelease()
	single.importFromTheRelease()
}

// A limited backlog has a limit of one job for each key, and a wide one that counts all its jobs.
type limited struct {
	pair
	backlog peer.Backlog
	queues  []string
}

func (p pair) limit(name string, queues int) limited {
	l := limited{pair: p, backlog: peer.Backlog(fmt.Sprint(name, "-in-", queues))}
	kind := trigger.Trigger{ID: string(l.backlog), Schema: []byte("true")}
	_, err := p.db.RegisterTriggers(p.Context(), trigger.RegisterTriggers{EventStore: string(l.backlog), Triggers: []trigger.Trigger{kind}})
	require.NoError(p, err)
	var firsts []occurrence.Record
	for i := range queues {
		l.queues = append(l.queues, fmt.Sprint("n", i))
		firsts = append(firsts, l.job(l.queues[i]+"/first", ""))
	}
	ids := l.record(firsts...)
	require.ElementsMatch(p, ids, peer.IDsOf(l.claim(occurrence.MaxLease)))
	l.do(p.newer, peer.Succeed, ids...)
	return l
}

func (l limited) do(by peer.Peer, verb peer.Verb, arguments ...string) []string {
	l.Helper()
	return l.pair.do(by, verb, append([]string{string(l.backlog)}, arguments...)...)
}

func (l limited) job(id, limitKey string) occurrence.Record {
	return occurrence.Record{Trigger: string(l.backlog), IdempotencyID: id, LimitKey: limitKey, Payload: fmt.Appendf(nil, "%q", id)}
}

func (l limited) record(jobs ...occurrence.Record) (ids []string) {
	l.Helper()
	byQueue := map[string][]occurrence.Record{}
	for _, job := range jobs {
		name, _, _ := strings.Cut(job.IdempotencyID, "/")
		byQueue[name] = append(byQueue[name], job)
		ids = append(ids, job.IdempotencyID)
	}
	for name, all := range byQueue {
		for records := range slices.Chunk(all, occurrence.MaxRecords) {
			recorded, err := l.db.RecordOccurrences(l.Context(), occurrence.RecordOccurrences{Scope: l.backlog.QueueOf(name), Records: records})
			require.NoError(l, err)
			for _, r := range recorded {
				require.NoError(l, r.Err)
			}
		}
	}
	return ids
}

// claim is that of a worker of this version, which defines the limits.
func (l limited) claim(lease time.Duration) []occurrence.Claimed {
	l.Helper()
	request := l.backlog.Claim("new")
	request.Lease = lease
	request.Limits = map[string][]occurrence.LimitDefinition{string(l.backlog): {
		{Name: "endpoint", LimitOptions: occurrence.LimitOptions{Concurrency: 1, PerKey: true}},
		{Name: "provider", LimitOptions: occurrence.LimitOptions{Concurrency: occurrence.MaxClaims}},
	}}
	jobs, err := l.db.ClaimOccurrences(l.Context(), request)
	require.NoError(l, err)
	return jobs
}

// starts demands that exactly these jobs can begin in this version, and leaves them running.
func (l limited) starts(why string, ids ...string) {
	l.Helper()
	require.ElementsMatch(l, ids, peer.IDsOf(l.claim(occurrence.MaxLease)), "%s: %s", l.backlog, why)
}

func (l limited) requireSound() {
	l.Helper()
	require.Empty(l, l.pair.do(l.newer, peer.Verify), l.backlog)
}

// mixedJobs are spread over the queues and the keys. Some have priorities, some take detours, and some share an order key with jobs
// of other limit keys.
func (l limited) mixedJobs(name string, n int, keys ...string) []occurrence.Record {
	jobs := make([]occurrence.Record, n)
	for i := range jobs {
		id := fmt.Sprintf("%s/%s-%06d", l.queues[i%len(l.queues)], name, i)
		if rare := max(7, n/100|1); i%rare == 0 { // each of these has transactions of its own
			id += string(peer.Detours[i/rare%len(peer.Detours)])
		}
		inQueue := i / len(l.queues)
		jobs[i] = l.job(id, keys[inQueue%len(keys)])
		jobs[i].Priority = []int{0, 5, 0, -3, 0}[i%5]
		if inQueue%10 < 3 {
			jobs[i].OrderKey = fmt.Sprint("order-", inQueue/10)
		}
	}
	return jobs
}

func requireSameIDs(t *testing.T, wanted, found []string) {
	t.Helper()
	left := map[string]int{}
	for _, id := range wanted {
		left[id]++
	}
	for _, id := range found {
		left[id]--
	}
	for id, n := range left {
		require.Zero(t, n, "job %s: 1 is lost and -1 is repeated; %d of %d have run", id, len(found), len(wanted))
	}
}

// rollBack gives the release a backlog behind a full key and a paused one. The pause outlasts the rollback.
func (l limited) rollBack(at processes.Place, length int) {
	l.record(l.job("n0/running", "full"))
	l.starts("the key is free", "n0/running")
	l.record(l.job("n1/throttled", "paused"))
	throttled := l.claim(occurrence.MaxLease)
	require.Len(l, throttled, 1)
	pause := occurrence.ReleaseOccurrence{Scope: throttled[0].Scope, Lease: throttled[0].Lease, Throttles: "endpoint", Delay: occurrence.MaxThrottle}
	_, err := l.db.ReleaseOccurrence(l.Context(), pause)
	require.NoError(l, err)
	l.scheduleInThePast(at)
	jobs := l.mixedJobs("waiting", length, "full", "paused")
	ids := append(l.record(jobs...), "n0/tick")
	l.starts("all keys are full or paused")

	waiting := fmt.Sprint(len(ids) + len(throttled))
	assert.Equal(l, []string{waiting}, slices.Compact(l.do(l.older, peer.Count, l.queues...)), l.backlog)
	assert.Empty(l, l.pair.do(l.older, peer.Verify), l.backlog)
	require.Empty(l, l.do(l.older, peer.Take), "the limits bind the release too")

	l.do(l.older, peer.Release, "n0/running")
	l.do(l.older, peer.Tick)
	done := l.do(l.older, peer.Drain)
	require.Subset(l, done, []string{"n0/running", "n0/tick"})
	require.NotContains(l, done, "n1/throttled")
	l.starts("the release has left only what the pause holds back")
	clock := newClock(time.Now().Add(2 * occurrence.MaxThrottle))
	use(l.T, at, clock, func(later processes.Database) {
		for {
			drained := l.do(peer.Worker{DB: later, Name: "later"}, peer.Drain)
			clock.add(time.Millisecond) // failed attempts become due
			drained = append(drained, l.do(peer.Worker{DB: later, Name: "later"}, peer.Drain)...)
			if len(drained) == 0 {
				return
			}
			done = append(done, drained...)
		}
	})
	requireSameIDs(l.T, append(ids, "n0/running", "n0/tick", "n1/throttled"), done)
	l.requireOrder(jobs, done)
	l.requireSound()
}

// scheduleInThePast leaves a job of a schedule with the key "full", and another tick that is due.
func (l limited) scheduleInThePast(at processes.Place) {
	clock := newClock(time.Now().Add(-3 * time.Hour))
	use(l.T, at, clock, func(earlier processes.Database) {
		hourly := occurrence.Schedule{ID: "hourly", Trigger: string(l.backlog), Cron: "@hourly", Payload: []byte(`"n0/tick"`), LimitKey: "full"}
		require.NoError(l, earlier.SetSchedule(l.Context(), occurrence.SetSchedule{Scope: l.backlog.QueueOf("n0"), Schedule: hourly}))
		clock.add(time.Hour)
		l.do(peer.Worker{DB: earlier}, peer.Tick)
	})
}

// requireOrder demands that the jobs of each order key were completed in the order of their recording.
func (l limited) requireOrder(jobs []occurrence.Record, done []string) {
	position := map[string]int{}
	for i, id := range done {
		position[id] = i
	}
	last := map[string]int{}
	for _, job := range jobs {
		if job.OrderKey != "" {
			key := fmt.Sprint(l.backlog.QueueOf(job.IdempotencyID), job.OrderKey)
			require.GreaterOrEqual(l, position[job.IdempotencyID], last[key], job.IdempotencyID)
			last[key] = position[job.IdempotencyID]
		}
	}
}

// freePlaces lets the release end attempts that have places. The next job of the key is in another queue, or is blocked behind the
// first one.
func (l limited) freePlaces() {
	for i, verbs := range [][]peer.Verb{
		{peer.Succeed}, {peer.Succeed, peer.PruneEnded}, {peer.Succeed, peer.Erase}, {peer.Fail}, {peer.Release}, {peer.Revive},
		{peer.Release, peer.Cancel}, {peer.Fail, peer.Cancel, peer.PruneEnded},
	} {
		key := fmt.Sprint("key-", i)
		first := l.job("n0/first-of-"+key, key)
		first.OrderKey = key
		blocked := l.job("n0/second-of-"+key, key)
		blocked.OrderKey = key
		left := l.record(first, blocked)
		l.starts("it is the first of its order key", left[0])
		left = append(left, l.record(l.job("n1/"+key, key))...)
		l.starts("the key is full")

		for _, verb := range verbs {
			l.do(l.older, verb, first.IdempotencyID)
		}
		if !slices.Contains(peer.Detours, verbs[len(verbs)-1]) {
			left = left[1:]
		}
		l.runOneByOne(fmt.Sprint("after ", verbs), left)
	}
}

// cancelRunningJob shows that a job keeps its place until its handler has stopped, also if the release has cancelled it.
func (l limited) cancelRunningJob() {
	l.record(l.job("n0/cancelled", "a"))
	running := l.claim(occurrence.MaxLease)
	require.Len(l, running, 1)
	next := l.record(l.job("n1/after-cancelled", "a"))
	l.do(l.older, peer.Cancel, "n0/cancelled")
	l.starts("the handler may still run")
	_, err := l.db.ReleaseOccurrence(l.Context(), occurrence.ReleaseOccurrence{Scope: running[0].Scope, Lease: running[0].Lease})
	require.ErrorAs(l, err, new(*occurrence.LeaseLostError))
	l.runOneByOne("the handler has stopped", next)
}

// runOneByOne demands that each claim of this version gets one of the jobs, until none is left.
func (l limited) runOneByOne(why string, ids []string) {
	l.Helper()
	var done []string
	for range ids {
		next := peer.IDsOf(l.claim(occurrence.MaxLease))
		require.Len(l, next, 1, "%s, %s, after %v", l.backlog, why, done)
		l.do(l.newer, peer.Succeed, next...)
		done = append(done, next...)
	}
	require.ElementsMatch(l, ids, done, why)
}

// takeOverLeases gives the release a lease that this version has voided, and one that still has its place.
func (l limited) takeOverLeases() {
	const short = time.Millisecond
	lost := l.record(l.job("n0/voided", "a"), l.job("n0/expired", "b"))
	require.Len(l, l.claim(short), len(lost))
	urgent := l.job("n0/urgent", "a")
	urgent.Priority = 9
	l.record(urgent)
	time.Sleep(2 * short) // the leases end by the database's clock
	onlyOne := l.backlog.Claim("new")
	onlyOne.Max = 1
	taken, err := l.db.ClaimOccurrences(l.Context(), onlyOne)
	require.NoError(l, err)
	require.Equal(l, []string{"n0/urgent"}, peer.IDsOf(taken))

	require.Equal(l, []string{"n0/expired"}, l.do(l.older, peer.Take))
	l.do(l.older, peer.Succeed, "n0/expired", "n0/urgent")
	require.Equal(l, []string{"n0/voided"}, l.do(l.older, peer.Drain))
	next := l.record(l.job("n1/a", "a"), l.job("n1/b", "b"))
	l.starts("the release has finished the jobs of both keys", next...)
	l.do(l.newer, peer.Succeed, next...)
}

func (l limited) workSideBySide(length int) {
	ids := l.record(l.mixedJobs("raced", length, "a", "b", "", "c")...)
	l.collect(ids, func() []string { return l.race(peer.Drain, string(l.backlog)) })
	l.starts("all jobs have ended")
	l.requireSound()
}

func (l limited) eraseKeysInTheRelease() {
	const key = "host-of-a-person"
	for _, verb := range []peer.Verb{peer.Erase, peer.PruneEnded} {
		ids := l.record(l.job("n0/"+string(verb), key))
		require.Equal(l, ids, l.do(l.older, peer.Drain))
		require.Contains(l, tablesWith(l.T, l.db, key), "occurrences", verb)
		l.do(l.older, verb, ids...)
		assert.NotContains(l, tablesWith(l.T, l.db, key), "occurrences", verb)
	}
}

// importFromTheRelease imports jobs that are in the slots of their keys.
func (l limited) importFromTheRelease() {
	ids := l.record(l.job("n0/a", "a"), l.job("n0/b", "b"))
	file := filepath.Join(l.TempDir(), "export.jsonl")
	l.do(l.older, peer.Export, file)
	export, err := os.ReadFile(file)
	require.NoError(l, err)
	use(l.T, importInto(l.T, "sqlite", export), newClock(time.Now()), func(imported processes.Database) {
		l.db = imported
		l.newer = peer.Worker{DB: imported, Name: "new"}
		l.requireSound()
		l.starts("each has kept its own key", ids...)
	})
}
