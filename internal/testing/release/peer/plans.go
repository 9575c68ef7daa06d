package peer

// This file is also compiled inside the newest release, so it uses only what that has.

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
)

// The verbs for plans, which are flows with several rounds. Unless a verb says otherwise, it takes the id of a plan.
const (
	RunPlans   Verb = "plan-run"       // runs the due plans, and returns their effects; it takes nothing
	RunTasks   Verb = "plan-run-tasks" // the same for their children
	SignalPlan Verb = "plan-signal"    // also takes the signal's name, and its value, which is its id; it returns that unless it is a duplicate
	CancelPlan Verb = "plan-cancel"
	RetryPlan  Verb = "plan-retry"
	WakePlan   Verb = "plan-wake"
	GivePlan   Verb = "plan-give" // also takes the stored name of a step, and its result as JSON; without a result, it gives an error
	ErasePlan  Verb = "plan-erase"
	PrunePlans Verb = "plan-prune" // prunes the jobs of all queues that have ended an hour ago; it takes nothing
)

// A Plan is the input of a [PlanFlow].
type Plan struct {
	Person string
	Rounds []string // the names of the steps of this round and of each further one
	Got    []string // what the steps of the earlier rounds have returned
}

// The plans, their children and their queue.
var (
	PlanQueue = countersign.Application("plans")
	PlanFlow  = flow.Define[Plan, []string]("plan", flow.Options{})
	TaskFlow  = flow.Define[string, string]("task", flow.Options{})
)

// Books has the effects of plans, such as "charge", and "-charge" for its undo.
type Books struct {
	mu      sync.Mutex
	effects []string
}

// Take returns the effects since its last call, each after the id of its flow.
func (b *Books) Take() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	taken := b.effects
	b.effects = nil
	return taken
}

func (b *Books) add(f *flow.Run, effect string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.effects = append(b.effects, f.ID()+" "+effect)
}

// Step makes a step with an effect. "charge" is a Call, "ship" is irreversible, and each other name is a Step with an undo.
func (b *Books) Step(f *flow.Run, name, person string) error {
	do := func(context.Context, string) (string, error) {
		b.add(f, name)
		return person, nil
	}
	undo := func(context.Context, string, string) error {
		b.add(f, "-"+name)
		return nil
	}
	var err error
	switch name {
	case "charge":
		_, err = flow.Call(f, name, do, nil, flow.Undo(undo, nil))
	case "ship":
		_, err = flow.Step(f, name, do, flow.Irreversible)
	default:
		_, err = flow.Step(f, name, do, flow.UndoStep(undo))
	}
	return err
}

func (w Worker) doPlan(ctx context.Context, verb Verb, args []string) (done []string, err error) {
	switch verb {
	case RunPlans, RunTasks:
		return w.runPlans(ctx, verb)
	case PrunePlans:
		_, err = retention.PruneAll(ctx, w.DB.(retention.Store), retention.Policy{Jobs: time.Hour}, nil)
		return nil, err
	}
	ref := PlanFlow.Ref(args[0]).In(PlanQueue)
	act := occurrence.CancelOccurrence{Scope: PlanQueue, ID: occurrence.ID(PlanQueue, PlanFlow.Trigger(), ref.ID()), Operator: w.Name, Reason: "asked"}
	switch verb {
	case SignalPlan:
		var isDuplicate bool
		if isDuplicate, err = flow.NewSignal[string](args[1]).SendOnce(ctx, w.DB, ref, args[2], args[2]); !isDuplicate {
			done = args[2:]
		}
	case CancelPlan:
		err = ref.Cancel(ctx, w.DB, "no longer wanted")
	case RetryPlan:
		_, err = w.DB.RetryQuarantined(ctx, occurrence.RetryQuarantined(act))
	case WakePlan:
		_, err = w.DB.(occurrence.Waker).WakeOccurrence(ctx, occurrence.WakeOccurrence(act))
	case GivePlan:
		err = w.giveOutcome(ctx, flowstore.Ref{Scope: PlanQueue, Name: "plan", ID: ref.ID()}, args[1], args[2:])
	case ErasePlan:
		_, err = w.DB.(occurrence.Eraser).EraseOccurrence(ctx, occurrence.EraseOccurrence(act))
	default:
		err = errors.ErrUnsupported
	}
	return done, err
}

func (w Worker) runPlans(ctx context.Context, verb Verb) ([]string, error) {
	var planner Planner
	worker := occurrence.NewWorker(w.DB, PlanQueue, occurrence.WorkerOptions{Lease: occurrence.MaxLease, Logger: slog.New(slog.DiscardHandler)})
	if verb == RunTasks {
		TaskFlow.Handle(worker, func(f *flow.Run, person string) (string, error) {
			return "task of " + person, planner.Books.Step(f, "work", person)
		})
	} else {
		PlanFlow.Handle(worker, planner.Handle)
	}
	_, err := worker.RunDue(ctx)
	return planner.Books.Take(), err
}

func (w Worker) giveOutcome(ctx context.Context, plan flowstore.Ref, step string, result []string) error {
	port, err := flowstore.Reach(ctx, w.DB, plan.Scope, plan.Job())
	if err != nil {
		return err
	}
	outcome := flowstore.Outcome{Operator: w.Name}
	if len(result) > 0 {
		outcome.Result = []byte(result[0])
	} else {
		outcome.Failure = &flowstore.Failure{Text: "given up"}
	}
	return port.Flows().GiveOutcome(ctx, flowstore.GiveOutcome{Flow: plan, Step: step, Outcome: outcome, Reason: "asked"})
}
