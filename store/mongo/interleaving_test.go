package mongo_test

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A contender is a store whose claims the test can stop before each command.
type contender struct {
	peer    peer.Worker
	stepper *clusters.Stepper
	prepare func() // comes before each claim
}

// isOfClaim leaves out heartbeats, and the commands with which the driver looks after its connections.
func isOfClaim(message []byte) bool {
	if named(message, mongo.DefaultPrefix+"coordination") {
		return named(message, "findAndModify")
	}
	return slices.ContainsFunc([]string{"find", "aggregate", "bulkWrite", "update", "commitTransaction"}, func(name string) bool { return named(message, name) })
}

// newContender opens a store. An optimist claims side by side with others, and the others lock the job kind.
func newContender(t *testing.T, o mongo.Options, isOptimist bool) contender {
	t.Helper()
	stepper := clusters.NewStepper(t, server(t), isOfClaim)
	s := newPod(t, stepper.URI, o).Store
	return contender{peer: peer.Worker{DB: s, Name: "contender"}, stepper: stepper, prepare: func() { mongo.SetRivals(s, isOptimist) }}
}

// claimUpTo begins a claim, and returns when it has sent so many commands, or has ended. finish returns its jobs.
func (c contender) claimUpTo(t *testing.T, backlog peer.Backlog, commands int) (isStopped bool, finish func() []string) {
	t.Helper()
	c.prepare()
	stopped := c.stepper.StopAfter(commands)
	ended := make(chan struct{})
	var jobs []string
	go func() {
		defer close(ended)
		var err error
		jobs, err = c.peer.Compete(t.Context(), backlog, time.Millisecond)
		assert.NoError(t, err)
	}()
	select {
	case <-stopped:
		isStopped = true
	case <-ended:
	}
	return isStopped, func() []string {
		c.stepper.Resume()
		<-ended
		return jobs
	}
}

// An arena is a database in which claims compete for a limit that has room for one and a half of them.
type arena struct {
	referee  *mongo.Store
	decoy    contender // has the tickets of the first jobs, so that no conflict over a job decides between the others
	backlogs int
}

func newArena(t *testing.T, o mongo.Options) *arena {
	t.Helper()
	return &arena{referee: newPod(t, server(t), o).Store, decoy: newContender(t, o, true)}
}

// interleaveAll stops the first claim before each of its commands. For each of these, it stops the second one before each of its own.
// Then the first one ends, and after it the second. Only make thorough tries all pairs of stops. CI tries every fifth
// diagonal, and each stop of the first claim with a second claim that does not stop.
func (a *arena) interleaveAll(t *testing.T, first, second contender) {
	t.Helper()
	stride := 5
	if tier.IsThorough() {
		stride = 1
	}
	for i, hasMore := 0, true; hasMore; i++ {
		for j, isSecondStopped := i%stride, true; isSecondStopped; j += stride {
			if j >= mostCommands || !hasMore { // after the end of the first claim, all stops are alike
				j = math.MaxInt - stride
			}
			backlog, running := a.newBacklog(t)
			_, finishDecoy := a.decoy.claimUpTo(t, backlog, commandsUpToTheDraw)
			var finishFirst, finishSecond func() []string
			hasMore, finishFirst = first.claimUpTo(t, backlog, i)
			isSecondStopped, finishSecond = second.claimUpTo(t, backlog, j)
			running = slices.Concat(running, finishFirst(), finishSecond(), finishDecoy())
			a.requireLimitHolds(t, backlog, running, fmt.Sprintf("after %d and %d commands", i, j))
		}
	}
}

const (
	commandsUpToTheDraw = 3  // the search, the offers and the draw
	mostCommands        = 20 // a claim that sends more is repeating itself
)

// newBacklog returns a job kind whose definition is stored, and its one running job.
func (a *arena) newBacklog(t *testing.T) (backlog peer.Backlog, running []string) {
	t.Helper()
	a.backlogs++
	backlog = peer.Backlog(fmt.Sprint("roomy-", a.backlogs))
	record := func(n int) {
		recordMany(t, a.referee, backlog.QueueOf("queue"), string(backlog), n, func(r *occurrence.Record) { r.Payload = fmt.Appendf(nil, "%q", r.IdempotencyID) })
	}
	record(1)
	running = a.claim(t, backlog)
	record(3 * peer.BacklogClaim)
	return backlog, running
}

func (a *arena) claim(t *testing.T, backlog peer.Backlog) []string {
	t.Helper()
	jobs, err := peer.Worker{DB: a.referee, Name: "referee"}.Compete(t.Context(), backlog, 0)
	require.NoError(t, err)
	return jobs
}

// requireLimitHolds also shows that no slot is lost, and that no job was handed out twice.
func (a *arena) requireLimitHolds(t *testing.T, backlog peer.Backlog, running []string, when string) {
	t.Helper()
	require.LessOrEqual(t, len(running), peer.BacklogSlots, when)
	for jobs := a.claim(t, backlog); len(jobs) > 0; jobs = a.claim(t, backlog) {
		running = append(running, jobs...)
	}
	require.Len(t, running, peer.BacklogSlots, when)
	slices.Sort(running)
	require.Len(t, slices.Compact(running), peer.BacklogSlots, when)
}

// requireLimitHoldsAgainst interleaves the claims of an optimist with those of a rival, in both orders.
func requireLimitHoldsAgainst(t *testing.T, newRival func(*testing.T, mongo.Options) contender) {
	t.Helper()
	for name, isOptimistFirst := range map[string]bool{"the optimist ends first": true, "the rival ends first": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := podOptions(t)
			a := newArena(t, o)
			first, second := newContender(t, o, true), newRival(t, o)
			if !isOptimistFirst {
				first, second = second, first
			}
			a.interleaveAll(t, first, second)
		})
	}
}

func TestLimitHoldsInEachInterleavingWithALoneClaim(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	requireLimitHoldsAgainst(t, func(t *testing.T, o mongo.Options) contender {
		t.Helper()
		return newContender(t, o, false)
	})
}

func TestLimitHoldsInEachInterleavingOfOptimists(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	o := podOptions(t)
	newArena(t, o).interleaveAll(t, newContender(t, o, true), newContender(t, o, true))
}
