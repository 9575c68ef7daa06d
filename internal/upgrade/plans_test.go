//go:build unix && releases

package upgrade

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const day = 24 * time.Hour

// plans is a pair with one clock.
type plans struct {
	pair
	clock   *manualClock
	planner peer.Planner // of this version

	person string // whose plans are started
}

func withPlans(t *testing.T, at processes.Place, f func(p *plans)) {
	database := peerDatabase(at)
	database.HasOwnClock = true
	older, err := releasedProgram(t).Start(t, database, "old")
	require.NoError(t, err)
	clock := newClock(time.Now())
	use(t, at, clock, func(db processes.Database) {
		p := &plans{pair: pair{T: t, db: db, older: older, newer: peer.Worker{DB: db, Name: "new"}}, clock: clock, person: "bob"}
		p.pass(0)
		f(p)
	})
}

func (p *plans) pass(d time.Duration) {
	p.clock.add(d)
	p.do(p.older, peer.SetClock, fmt.Sprint(p.clock.Now().UnixMicro()))
}

func (p *plans) start(id string, rounds ...string) {
	p.Helper()
	_, err := peer.PlanFlow.Start(p.Context(), p.db, peer.Plan{Person: p.person, Rounds: rounds}, &occurrence.RecordOptions{Scope: peer.PlanQueue, ID: id})
	require.NoError(p, err)
}

// work runs the due plans in this version, and returns the number of runs. It then lets the idle rounds end.
func (p *plans) work() int {
	p.Helper()
	worker := occurrence.NewWorker(p.db, peer.PlanQueue, occurrence.WorkerOptions{Lease: occurrence.MaxLease, Logger: slog.New(slog.DiscardHandler)})
	peer.PlanFlow.Handle(worker, p.planner.Handle)
	handled, err := worker.RunDue(p.Context())
	require.NoError(p, err)
	p.pass(flowstore.ShortestIdleRound)
	return len(handled.Done) + len(handled.Failed) + len(handled.Postponed)
}

// settle works until all plans wait, are held or have ended.
func (p *plans) settle() {
	p.Helper()
	for passes := 0; p.work() > 0; passes++ {
		require.Less(p, passes, 20, "a plan is due again and again")
	}
}

func planRef(id string) flow.Ref[[]string] { return peer.PlanFlow.Ref(id).In(peer.PlanQueue) }

func (p *plans) job(id string) occurrence.Occurrence {
	p.Helper()
	job, err := p.db.ReadOccurrence(p.Context(), occurrence.ReadOccurrence{Scope: peer.PlanQueue, ID: occurrence.ID(peer.PlanQueue, peer.PlanFlow.Trigger(), id)})
	require.NoError(p, err)
	return job
}

func (p *plans) history(id string) flowstore.History {
	p.Helper()
	h, err := flowstore.Decode(p.job(id).Receipts)
	require.NoError(p, err)
	return h
}

func (p *plans) flows() flowstore.Store {
	port, err := flowstore.Reach(p.Context(), p.db, peer.PlanQueue, occurrence.ID(peer.PlanQueue, peer.PlanFlow.Trigger(), "none"))
	require.NoError(p, err)
	return port.Flows()
}

// unread returns the ids of the plans that are listed for their unread signals.
func (p *plans) unread() (ids []string) {
	listed, err := p.flows().ListUnread(p.Context(), peer.PlanQueue)
	require.NoError(p, err)
	for _, u := range listed {
		ids = append(ids, u.Flow.ID)
	}
	return ids
}

// expectStatus wants the status that a plan sets with so many further rounds.
func (p *plans) expectStatus(id string, roundsLeft int) {
	p.Helper()
	status, err := peer.PlanStatus.Read(p.Context(), p.db, planRef(id))
	require.NoError(p, err, id)
	assert.Equal(p, fmt.Sprintf("%d more for %s", roundsLeft, p.person), status, id)
}

// expectResult lets a plan complete.
func (p *plans) expectResult(id string, want ...string) {
	p.Helper()
	p.settle()
	got, hasEnded, err := planRef(id).Result(p.Context(), p.db)
	require.NoError(p, err, id)
	job := p.job(id)
	require.True(p, hasEnded, "%s waits for %q, and has the error %q", id, job.WaitsFor, job.LastError)
	assert.Equal(p, want, got, id)
	p.expectStatus(id, 0)
}

func (p *plans) expectCancelled(id string) {
	p.Helper()
	_, _, err := planRef(id).Result(p.Context(), p.db)
	require.ErrorIs(p, err, flow.ErrCancelled, id)
}
