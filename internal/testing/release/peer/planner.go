package peer

// This file is also compiled inside the newest release, so it uses only what that has.

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign/flow"
)

const day = 24 * time.Hour

var (
	renewSignal   = flow.NewSignal[string]("renew")
	changeSignal  = flow.NewSignal[string]("change")
	approveSignal = flow.NewSignal[string]("approve")
)

// PlanStatus is the status of a [PlanFlow].
var PlanStatus = flow.NewStatus[string]()

// A Planner has the handler of [PlanFlow].
type Planner struct {
	Books        Books
	IsMailerDown bool // fails the step "notify"
}

// Handle makes the steps that its input names, one round after the other. The status says how many rounds are left.
func (p *Planner) Handle(f *flow.Run, plan Plan) ([]string, error) {
	PlanStatus.Set(f, fmt.Sprintf("%d more for %s", len(plan.Rounds)-1, plan.Person))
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
	return PlanFlow.Continue(f, plan)
}

func (p *Planner) step(f *flow.Run, name, person string) (got string, err error) {
	switch name {
	case "await":
		return renewSignal.Await(f, name, 0)
	case "approval":
		return approveSignal.AwaitOnly(f, name, 0)
	case "first":
		_, err = flow.First(f, name, renewSignal.Into(&got), changeSignal.Into(&got), flow.After(30*day))
	case "sleep":
		err = flow.Sleep(f, name, day)
	case "start": // nothing waits for it
		_, err = TaskFlow.StartChild(f, name, person, flow.Irreversible)
	case "wait-for-task":
		child, _ := TaskFlow.StartChild(f, "task", person)
		return child.Wait(f, name)
	case "first-with-task":
		child, _ := TaskFlow.StartChild(f, "task", person)
		_, err = flow.First(f, name, renewSignal.Into(&got), child.Into(&got))
	case "notify":
		return flow.Step(f, name, func(context.Context, string) (string, error) {
			if p.IsMailerDown {
				return "", errors.New("the mailer is down")
			}
			return "notified", nil
		}, flow.Attempts(1))
	default:
		err = p.Books.Step(f, name, person)
	}
	return got, err
}
