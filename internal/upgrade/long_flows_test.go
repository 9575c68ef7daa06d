//go:build unix

package upgrade

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The release knows neither rounds, nor First, nor a status. Whatever it does to such a flow, this version goes on with it.
func TestReleaseHarmsNoLongFlow(t *testing.T) {
	t.Parallel()
	processes.AtEachPlace(t, func(t *testing.T, at processes.Place) {
		withPlans(t, at, func(p *plans) {
			p.meetOldWorker()
			p.getOldSignals()
			p.getOldSignalsInFirst()
			p.getOldSignalThatIsClosed()
			p.getOldSignalAfterMany()
			p.leaveChildrenToOldWorker()
			p.obeyOldOperator()
			p.beErasedByTheRelease()
			p.bePrunedByTheRelease()
		})
	})
}

// oldSteps are the first steps of the release's handler. It would go on with "mail".
const oldSteps = "reserve charge ship"

// A meeting is a place at which a plan is when the release's worker claims it.
type meeting struct {
	name   string
	rounds []string
	passes int // of this version's worker, until the plan is there

	rest, undos string // the effects from there on, if the plan goes on and if it is cancelled
}

var meetings = []meeting{
	{"first", []string{"reserve charge first ship"}, 1, "ship", "-charge -reserve"},
	{"sleep", []string{"reserve charge sleep await ship"}, 1, "ship", "-charge -reserve"},
	{"before-round-2", []string{oldSteps, "reserve await ship"}, 1, "reserve ship", ""},
	{"round-2", []string{oldSteps, "reserve await ship"}, 2, "ship", "-reserve"},
	{"round-3", []string{oldSteps, oldSteps, "reserve charge first ship"}, 3, "ship", "-charge -reserve"},
	{"no-steps-left", []string{oldSteps, "", "await ship"}, 2, "ship", ""},
}

func effectsOf(id, effects string) []string { return peer.Prefixed(id+" ", strings.Fields(effects)) }

func (p *plans) meetOldWorker() {
	p.start("old")
	require.Equal(p, effectsOf("old", oldSteps+" mail"), p.do(p.older, peer.RunPlans), "its handler does work")

	for _, m := range meetings {
		goesOn, cancelledBefore, cancelledAfter := m.name+"/goes-on", m.name+"/cancelled-before", m.name+"/cancelled-after"
		all := []string{goesOn, cancelledBefore, cancelledAfter}
		for _, id := range all {
			p.start(id, m.rounds...)
		}
		for range m.passes {
			p.work()
		}
		p.books.Take()
		expectHeld := func() {
			p.Helper()
			p.pass(day)
			require.Empty(p, p.do(p.older, peer.RunPlans), m.name)
			for _, id := range all {
				require.Contains(p, p.job(id).LastError, "the flow is held", id)
				p.expectStatus(id, len(m.rounds)-m.passes)
			}
		}
		p.do(p.newer, peer.SignalPlan, goesOn, "renew", "renewed")
		p.do(p.newer, peer.SignalPlan, cancelledAfter, "renew", "renewed")
		p.do(p.newer, peer.CancelPlan, cancelledBefore)
		expectHeld()
		p.do(p.older, peer.CancelPlan, cancelledAfter)
		expectHeld()

		p.pass(occurrence.LongestRetry)
		p.expectResult(goesOn, "renewed")
		p.expectCancelled(cancelledBefore)
		p.expectCancelled(cancelledAfter)
		want := append(effectsOf(goesOn, m.rest), append(effectsOf(cancelledBefore, m.undos), effectsOf(cancelledAfter, m.undos)...)...)
		assert.ElementsMatch(p, want, p.books.Take(), m.name)
	}
}

// The release gives its signals no entries in the inbox of a round.
func (p *plans) getOldSignals() {
	const id = "signals"
	send := func(by peer.Peer, value string) (isNew bool) {
		return len(p.do(by, peer.SignalPlan, id, "renew", value)) > 0
	}
	p.start(id, "await", "await", "await", "await", "await", "await")
	send(p.newer, "f")
	p.settle()
	send(p.older, "e")
	p.settle()
	p.expectStatus(id, 3)

	send(p.older, "d")
	send(p.newer, "c")
	send(p.older, "b")
	p.expectStatus(id, 3)
	p.settle()
	for _, by := range []peer.Peer{p.older, p.newer} {
		for _, taken := range []string{"f", "e", "b"} {
			assert.False(p, send(by, taken), "%s is a duplicate", taken)
		}
	}
	send(p.older, "a")
	p.expectResult(id, "f", "e", "d", "c", "b", "a")
}

func (p *plans) getOldSignalsInFirst() {
	const id = "sources"
	p.start(id, "first", "first", "first")
	p.settle()
	p.do(p.older, peer.SignalPlan, id, "renew", "first-name")
	p.settle()
	p.expectStatus(id, 1)

	p.do(p.older, peer.SignalPlan, id, "change", "second-name")
	require.Zero(p, p.work(), "the release wakes a flow for one name only")
	p.pass(time.Hour)
	p.settle()
	p.expectStatus(id, 0)

	p.do(p.older, peer.SignalPlan, id, "other", "drops-the-names-from-the-head")
	p.do(p.newer, peer.SignalPlan, id, "change", "wakes")
	p.expectResult(id, "first-name", "second-name", "wakes")
}

// The release accepts the signal. It must approve nothing, and must not vanish.
func (p *plans) getOldSignalThatIsClosed() {
	const id = "closed"
	p.start(id, "approval", "await", "await", "approval")
	p.do(p.older, peer.SignalPlan, id, "approve", "in-time")
	p.settle()
	p.do(p.older, peer.SignalPlan, id, "approve", "too-late")
	_, err := p.newer.Do(p.Context(), peer.SignalPlan, id, "approve", "refused")
	require.ErrorAs(p, err, new(*flow.TooLateError))
	p.do(p.older, peer.SignalPlan, id, "renew", "a")
	p.do(p.older, peer.SignalPlan, id, "renew", "b")
	p.work()
	assert.Contains(p, p.job(id).LastError, "has closed in round 1")
	assert.Contains(p, p.unread(), id)

	p.do(p.older, peer.CancelPlan, id)
	p.settle()
	p.expectCancelled(id)
	assert.Contains(p, p.unread(), id)
}

// The release refuses a signal by the number of all signals that a flow has got. Only make thorough sends enough for that.
func (p *plans) getOldSignalAfterMany() {
	const id = "many"
	const senders = 10
	perSender := 1
	if os.Getenv("COUNTERSIGN_TEST_THOROUGH") != "" {
		perSender = flowstore.MaxEntries/2/senders + 1
	}
	p.start(id, "await", "await", "await", "await", "await")
	var renewals []string
	renew := func() {
		renewals = append(renewals, p.do(p.older, peer.SignalPlan, id, "renew", fmt.Sprint(len(renewals)))...)
		p.settle()
	}
	for half := range 2 {
		var sending sync.WaitGroup
		for sender := range senders {
			sending.Go(func() {
				for i := range perSender {
					_, err := p.newer.Do(p.Context(), peer.SignalPlan, id, "other", fmt.Sprint(half, "/", sender, "/", i))
					assert.NoError(p, err)
				}
			})
		}
		sending.Wait()
		renew()
		renew()
		require.NoError(p, p.flows().Dismiss(p.Context(), flowstore.Dismiss{Flow: flowstore.Ref{Scope: peer.PlanQueue, Name: "plan", ID: id}, Operator: "ann"}))
	}
	head := p.history(id).Head
	assert.Equal(p, 2*senders*perSender+len(renewals), head.Signals)
	assert.Equal(p, 1, head.Steps+head.Signals, "the release counts only the wait")
	renew()
	p.expectResult(id, renewals...)
}

func (p *plans) leaveChildrenToOldWorker() {
	p.start("parent", "", "wait-for-task", "first-with-task")
	for range 2 {
		p.settle()
		require.Len(p, p.do(p.older, peer.RunTasks), 1)
	}
	p.expectResult("parent", "task of bob", "task of bob")

	// These children are irreversible, and end after their rounds. That is no point of no return for the current one.
	p.start("left", "start", "start", "start", "reserve await")
	p.settle()
	p.books.Take()
	require.Len(p, p.do(p.older, peer.RunTasks), 3)
	p.expectStatus("left", 0)
	p.do(p.older, peer.CancelPlan, "left")
	p.settle()
	p.expectCancelled("left")
	assert.Equal(p, []string{"left -reserve"}, p.books.Take())
}

func (p *plans) obeyOldOperator() {
	const id = "operated"
	p.isMailerDown = true
	p.start(id, "", "notify", "notify", "sleep", "first", "first")
	p.work()
	p.work()
	p.do(p.older, peer.GivePlan, id, flowstore.StepKey(2, "notify"), `"given"`)
	p.work()
	p.work()
	p.expectStatus(id, 3)
	p.isMailerDown = false
	p.do(p.older, peer.RetryPlan, id)
	p.settle()
	p.expectStatus(id, 2)
	p.do(p.older, peer.WakePlan, id) // ends the sleep
	p.settle()
	p.expectStatus(id, 1)
	p.do(p.older, peer.WakePlan, id) // does not end a First
	p.settle()
	p.expectStatus(id, 1)
	p.do(p.older, peer.GivePlan, id, flowstore.StepKey(5, "first"))
	p.do(p.older, peer.SignalPlan, id, "change", "changed")
	p.expectResult(id, "given", "notified", "first has failed", "changed")
}

// startFamily starts a plan that comes to its fifth round. It has a child in each earlier one, a closed signal and an overlooked one.
func (p *plans) startFamily(id string) {
	p.start(id, "charge approval start", "charge start", "start", "charge start", "charge await")
	p.do(p.newer, peer.SignalPlan, id, "approve", "by-"+p.person)
	p.do(p.newer, peer.SignalPlan, id, "other", "of-"+p.person)
	p.settle()
	require.Equal(p, 5, p.history(id).Round.Number)
	require.Contains(p, p.unread(), id)
}

func (p *plans) beErasedByTheRelease() {
	p.person = "ada@example.org"
	p.startFamily("erased/ended-children")
	require.Len(p, p.do(p.older, peer.RunTasks), 4)
	p.startFamily("erased/waiting-children")
	require.NotEmpty(p, tablesWith(p.T, p.db, p.person))

	for _, id := range []string{"erased/ended-children", "erased/waiting-children"} {
		p.do(p.older, peer.ErasePlan, id)
		assert.NotContains(p, p.unread(), id)
		_, err := planStatus.Read(p.Context(), p.db, planRef(id))
		require.ErrorAs(p, err, new(*flow.NoResultError))
	}
	assert.Empty(p, tablesWith(p.T, p.db, p.person))
	assert.Empty(p, p.do(p.older, peer.RunTasks))
	checkRecords(p.T, p.db)
}

// bePrunedByTheRelease comes last, because it prunes all plans.
func (p *plans) bePrunedByTheRelease() {
	const id = "pruned"
	p.person = "eve@example.org"
	p.startFamily(id)
	require.Len(p, p.do(p.older, peer.RunTasks), 4)
	p.pass(day)
	p.do(p.older, peer.PrunePlans)
	p.expectStatus(id, 0)
	checkRecords(p.T, p.db)
	p.do(p.older, peer.SignalPlan, id, "renew", "renewed")
	p.expectResult(id, "by-"+p.person, "renewed")

	p.pass(day)
	p.do(p.older, peer.PrunePlans)
	require.NotEmpty(p, tablesWith(p.T, p.db, p.person), "the release leaves the kinds of receipts that it does not know")
	_, err := planStatus.Read(p.Context(), p.db, planRef(id))
	require.ErrorAs(p, err, new(*flow.NoResultError))
	assert.Empty(p, p.unread())
	checkRecords(p.T, p.db)

	p.prune(retention.Policy{Jobs: time.Hour})
	assert.NotContains(p, tablesWith(p.T, p.db, "countersign"), "effect_receipts")
	assert.Empty(p, tablesWith(p.T, p.db, p.person))
	p.prune(retention.Policy{Jobs: time.Hour, JobIDs: time.Hour})
	left, err := p.db.ListOccurrences(p.Context(), occurrence.ListOccurrences{Scope: peer.PlanQueue})
	require.NoError(p, err)
	assert.Empty(p, left.Occurrences)
}

func (p *plans) prune(policy retention.Policy) {
	_, err := retention.PruneAll(p.Context(), p.db.(retention.Store), policy, nil)
	require.NoError(p, err)
}
