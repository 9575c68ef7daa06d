//go:build unix && releases

package upgrade

import (
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Both versions work on the same flows with rounds, a First and a status.
func TestReleaseHarmsNoLongFlow(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	atPlaces(t, kindsToTest("sqlite"), func(t *testing.T, at processes.Place) {
		withPlans(t, at, func(p *plans) {
			p.meetOldWorker()
			p.getOldSignals()
			p.getOldSignalsInFirst()
			p.getOldSignalThatIsClosed()
			p.leaveChildrenToOldWorker()
			p.obeyOldOperator()
			p.beErasedByTheRelease()
			p.bePrunedByTheRelease()
		})
	})
}

const fullRound = "reserve charge ship"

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
	{"before-round-2", []string{fullRound, "reserve await ship"}, 1, "reserve ship", ""},
	{"round-2", []string{fullRound, "reserve await ship"}, 2, "ship", "-reserve"},
	{"round-3", []string{fullRound, fullRound, "reserve charge first ship"}, 3, "ship", "-charge -reserve"},
	{"no-steps-left", []string{fullRound, "", "await ship"}, 2, "ship", ""},
}

func effectsOf(id, effects string) []string { return peer.Prefixed(id+" ", strings.Fields(effects)) }

func (p *plans) meetOldWorker() {
	for _, m := range meetings {
		goesOn, cancelledByNew, cancelledByOld := m.name+"/goes-on", m.name+"/cancelled-by-new", m.name+"/cancelled-by-old"
		all := []string{goesOn, cancelledByNew, cancelledByOld}
		for _, id := range all {
			p.start(id, m.rounds...)
		}
		for range m.passes {
			p.work()
		}
		p.planner.Books.Take()
		p.do(p.newer, peer.SignalPlan, goesOn, "renew", "renewed")
		p.do(p.newer, peer.CancelPlan, cancelledByNew)
		p.do(p.older, peer.CancelPlan, cancelledByOld)

		var effects []string
		for range m.rounds {
			p.pass(day)
			effects = append(effects, p.do(p.older, peer.RunPlans)...)
		}
		require.Zero(p, p.work(), "the release has finished all three")
		p.expectResult(goesOn, "renewed")
		p.expectCancelled(cancelledByNew)
		p.expectCancelled(cancelledByOld)
		want := append(effectsOf(goesOn, m.rest), append(effectsOf(cancelledByNew, m.undos), effectsOf(cancelledByOld, m.undos)...)...)
		assert.ElementsMatch(p, want, effects, m.name)
	}
}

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
	p.settle()
	p.expectStatus(id, 0)

	p.do(p.older, peer.SignalPlan, id, "other", "rewrites-the-head")
	p.do(p.newer, peer.SignalPlan, id, "change", "wakes")
	p.expectResult(id, "first-name", "second-name", "wakes")
}

func (p *plans) getOldSignalThatIsClosed() {
	const id = "closed"
	p.start(id, "approval", "await")
	p.do(p.older, peer.SignalPlan, id, "approve", "in-time")
	p.settle()
	_, refusal := p.newer.Do(p.Context(), peer.SignalPlan, id, "approve", "too-late")
	require.ErrorAs(p, refusal, new(*flow.TooLateError))
	_, err := p.older.Do(p.Context(), peer.SignalPlan, id, "approve", "too-late")
	require.ErrorContains(p, err, "approve")
	p.do(p.older, peer.SignalPlan, id, "renew", "renewed")
	p.expectResult(id, "in-time", "renewed")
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
	p.planner.Books.Take()
	require.Len(p, p.do(p.older, peer.RunTasks), 3)
	p.expectStatus("left", 0)
	p.do(p.older, peer.CancelPlan, "left")
	p.settle()
	p.expectCancelled("left")
	assert.Equal(p, []string{"left -reserve"}, p.planner.Books.Take())
}

func (p *plans) obeyOldOperator() {
	const id = "operated"
	p.planner.IsMailerDown = true
	p.start(id, "", "notify", "notify", "sleep", "first", "first")
	p.work()
	p.work()
	p.do(p.older, peer.GivePlan, id, flowstore.StepKey(2, "notify"), `"given"`)
	p.work()
	p.work()
	p.expectStatus(id, 3)
	p.planner.IsMailerDown = false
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
		_, err := peer.PlanStatus.Read(p.Context(), p.db, planRef(id))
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
	assert.Empty(p, tablesWith(p.T, p.db, p.person))
	_, err := peer.PlanStatus.Read(p.Context(), p.db, planRef(id))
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
