//go:build unix

package upgrade

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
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

var (
	renewSignal   = flow.NewSignal[string]("renew")
	changeSignal  = flow.NewSignal[string]("change")
	approveSignal = flow.NewSignal[string]("approve")
	planStatus    = flow.NewStatus[string]()
)

// plans is a pair with one clock, in which this version has a handler that uses the steps that the release lacks.
type plans struct {
	pair
	clock *manualClock
	books *peer.Books

	person       string // whose plans are started
	isMailerDown bool
}

func withPlans(t *testing.T, at processes.Place, f func(p *plans)) {
	database := peerDatabase(at)
	database.HasOwnClock = true
	older, err := releasedProgram(t).Start(t, database, "old")
	require.NoError(t, err)
	clock := newClock(time.Now())
	use(t, at, clock, func(db processes.Database) {
		p := &plans{pair: pair{T: t, db: db, older: older, newer: peer.Worker{DB: db, Name: "new"}}, clock: clock, books: &peer.Books{}, person: "bob"}
		p.pass(0)
		f(p)
	})
}

// handle makes the steps that its input names, one round after the other. The status says how many rounds are left.
func (p *plans) handle(f *flow.Run, plan peer.Plan) ([]string, error) {
	planStatus.Set(f, fmt.Sprintf("%d more for %s", len(plan.Rounds)-1, plan.Person))
	for name := range strings.FieldsSeq(plan.Rounds[0]) {
		got, err := p.step(f, name, plan.Person)
		switch {
		case flow.IsFinal(err):
			plan.Got = append(plan.Got, name+" has failed")
		case err != nil:
			return nil, err
		case got != "":
			plan.Got = append(plan.Got, got)
		}
	}
	plan.Rounds = plan.Rounds[1:]
	if len(plan.Rounds) == 0 {
		return plan.Got, nil
	}
	return peer.PlanFlow.Continue(f, plan)
}

func (p *plans) step(f *flow.Run, name, person string) (got string, err error) {
	switch name {
	case "await":
		return renewSignal.Await(f, name, 0)
	case "approval":
		return approveSignal.AwaitOnly(f, name, 0)
	case "first":
		_, err = flow.First(f, name, renewSignal.Into(&got), changeSignal.Into(&got), flow.After(30*day))
	case "sleep":
		err = flow.SleepUntil(f, name, p.clock.Now().Add(day))
	case "start": // nothing waits for it
		_, err = peer.TaskFlow.StartChild(f, name, person, flow.Irreversible)
	case "wait-for-task":
		child, _ := peer.TaskFlow.StartChild(f, "task", person)
		return child.Wait(f, name)
	case "first-with-task":
		child, _ := peer.TaskFlow.StartChild(f, "task", person)
		_, err = flow.First(f, name, renewSignal.Into(&got), child.Into(&got))
	case "notify":
		return flow.Step(f, name, func(context.Context, string) (string, error) {
			if p.isMailerDown {
				return "", errors.New("the mailer is down")
			}
			return "notified", nil
		}, flow.Attempts(1))
	default:
		err = p.books.Step(f, name, person)
	}
	return got, err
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

// work runs the due plans with the new handler, and returns the number of runs. It then lets the idle rounds end.
func (p *plans) work() int {
	p.Helper()
	worker := occurrence.NewWorker(p.db, peer.PlanQueue, occurrence.WorkerOptions{Lease: occurrence.MaxLease, Logger: slog.New(slog.DiscardHandler)})
	peer.PlanFlow.Handle(worker, p.handle)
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
	status, err := planStatus.Read(p.Context(), p.db, planRef(id))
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
